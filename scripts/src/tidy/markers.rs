//! Checks that there are no markers of unfinished work; open work belongs into issues.

use super::Finding;
use super::tree::Tree;

const MACROS: [&str; 2] = ["todo", "unimplemented"];
const MARKERS: [&str; 3] = ["FIXME", "XXX", "TODO"];

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for file in tree.files() {
        let left_over =
            |line, word: &str| Finding::new(&file.path, line, format!("`{word}` is left over"));
        let marked = |(line, text): (usize, &str)| {
            let mut words = text.split(|character: char| !character.is_alphanumeric());
            Some(left_over(line, words.find(|word| MARKERS.contains(word))?))
        };
        if let Some(rust) = &file.rust {
            let macros = rust
                .words()
                .filter(|word| MACROS.contains(&word.text) && word.after.starts_with('!'));
            findings.extend(macros.map(|word| left_over(word.line, &format!("{}!", word.text))));
            findings.extend(
                rust.comments.iter().filter_map(|comment| marked((comment.line, &comment.text))),
            );
        } else {
            // Markdown may mention a marker in a code span.
            let has_span = |line: &str| file.path.ends_with(".md") && line.contains('`');
            findings.extend(file.numbered().filter(|(_, line)| !has_span(line)).filter_map(marked));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::super::tree::planted;
    use super::*;

    #[test]
    fn markers_and_macros_are_found() {
        let code = format!("//! .\n// {}: later\nfn a() {{ {}!() }}\n", MARKERS[0], MACROS[0]);
        let lines: Vec<usize> =
            check(&planted(&[("a.rs", &code)])).iter().map(|finding| finding.line).collect();
        assert_eq!(lines.len(), 2);
        assert!(lines.contains(&2) && lines.contains(&3));
        assert_eq!(check(&planted(&[("a.sh", &format!("# {} this\n", MARKERS[1]))])).len(), 1);
    }

    #[test]
    fn names_literals_and_code_spans_are_accepted() {
        let code = format!("//! .\nfn todo() {{ a(\"{}\"); }}\n", MARKERS[0]);
        let text = format!("no `{}` here, and {}X is a number\n", MARKERS[0], MARKERS[1]);
        assert!(check(&planted(&[("a.rs", &code), ("a.md", &text)])).is_empty());
    }
}
