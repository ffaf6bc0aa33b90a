//! Reads the table of mutants, and applies it to the text of source files.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail, ensure};
use toml::Table;

pub(crate) const TABLE: &str = "cluster-tests/mutation/mutants.toml";

/// The file that tells the simulators which mutants there are, and its empty list.
const LIST_FILE: &str = "cluster-tests/mutation/src/lib.rs";
const EMPTY_LIST: &str = "const ALL: &[Mutant] = &[];";

pub(crate) struct Mutant {
    pub(super) name: String,
    pub(super) caught_by: CaughtBy,
    pub(super) edits: Vec<Edit>,
}

/// Mirrors `mutation::CaughtBy`.
pub(super) enum CaughtBy {
    Storms,
    Scenario(String),
    Test(String),
}

#[derive(Default)]
pub(super) struct Edit {
    pub(super) file: String,
    old: String,
    new: String,
}

pub(crate) fn parse(table: &str) -> Result<Vec<Mutant>> {
    let mut mutants = Vec::new();
    for (name, entries) in table.parse::<Table>()? {
        let mutant = Mutant::parse(&name, entries).with_context(|| format!("mutant {name}"))?;
        mutants.push(mutant);
    }
    Ok(mutants)
}

/// The new text of each file that changes. `read` gives the text of a file.
pub(crate) fn apply(
    mutants: &[Mutant],
    read: impl Fn(&str) -> Option<String>,
) -> Result<BTreeMap<String, String>> {
    let mut changed = BTreeMap::new();
    let mut list = String::new();
    for (number, mutant) in mutants.iter().enumerate() {
        for Edit { file, old, new } in &mutant.edits {
            let new = new.replace("$on", &format!("::mutation::is_active({number})"));
            let text = changed.remove(file).or_else(|| read(file));
            let text = replace_once(text, old, &new.replace("$old", old)).with_context(|| {
                format!("mutant {} does not fit {file}; update it", mutant.name)
            })?;
            changed.insert(file.clone(), text);
        }
        list += &mutant.list_item(number);
    }
    let list = EMPTY_LIST.replace("[]", &format!("[{list}]"));
    let text = replace_once(read(LIST_FILE), EMPTY_LIST, &list).context(LIST_FILE)?;
    changed.insert(LIST_FILE.to_owned(), text);
    Ok(changed)
}

impl Mutant {
    fn parse(name: &str, entries: toml::Value) -> Result<Self> {
        let mut caught_by = CaughtBy::Storms;
        let mut edits = Vec::new();
        for entry in entries.try_into::<Vec<BTreeMap<String, String>>>()? {
            let mut edit = Edit::default();
            for (key, value) in entry {
                match key.as_str() {
                    "file" => edit.file = value,
                    "old" => edit.old = value,
                    "new" => edit.new = value,
                    "scenario" => caught_by = CaughtBy::Scenario(value),
                    "test" => caught_by = CaughtBy::Test(value),
                    _ => bail!("unknown key `{key}`; the head of the table lists the keys"),
                }
            }
            ensure!(!edit.file.is_empty() && !edit.old.is_empty(), "`file` or `old` is missing");
            // All simulations run on the copy, so the copy must keep all code that ships.
            ensure!(edit.new.contains("$old"), "`new` must keep the old text as `$old`");
            edits.push(edit);
        }
        ensure!(edits.iter().any(|edit| edit.new.contains("$on")), "`new` must depend on `$on`");
        Ok(Self { name: name.to_owned(), caught_by, edits })
    }

    /// The source of its `mutation::Mutant`.
    fn list_item(&self, number: usize) -> String {
        let name = &self.name;
        let caught_by = match &self.caught_by {
            CaughtBy::Storms => "Storms".to_owned(),
            CaughtBy::Scenario(scenario) => format!("Scenario({scenario:?})"),
            CaughtBy::Test(test) => format!("Test({test:?})"),
        };
        format!(
            "Mutant {{ name: {name:?}, caught_by: CaughtBy::{caught_by}, number: {number} }},\n"
        )
    }
}

fn replace_once(text: Option<String>, old: &str, new: &str) -> Result<String> {
    let text = text.context("the file cannot be read")?;
    let count = text.matches(old).count();
    ensure!(count == 1, "`{old}` occurs {count} times, and must occur once");
    Ok(text.replace(old, new))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENTRY: &str = "[[A]]\nfile = 'a.rs'\nold = 'x > 1'\nnew = '$old || $on'\n";

    fn mutated(table: &str, source: &str) -> Result<String> {
        let files = BTreeMap::from([("a.rs", source), (LIST_FILE, EMPTY_LIST)]);
        let changed = apply(&parse(table)?, |path| files.get(path).map(ToString::to_string))?;
        Ok(changed["a.rs"].clone())
    }

    fn assert_refused(table: &str, source: &str, cause: &str) {
        let error = format!("{:#}", mutated(table, source).unwrap_err());
        assert!(error.starts_with("mutant A") && error.contains(cause), "{error}");
    }

    #[test]
    fn two_mutants_can_change_one_place() {
        let table = ENTRY.to_owned() + &ENTRY.replace('A', "B");
        let expected = "if x > 1 || ::mutation::is_active(1) || ::mutation::is_active(0) {}";
        assert_eq!(mutated(&table, "if x > 1 {}").unwrap(), expected);
    }

    #[test]
    fn the_old_text_must_occur_exactly_once() {
        assert_refused(ENTRY, "x > 2", "occurs 0 times");
        assert_refused(ENTRY, "x > 1 && max > 1", "occurs 2 times");
        assert_refused(&ENTRY.replace("a.rs", "moved.rs"), "x > 1", "cannot be read");
    }

    #[test]
    fn an_entry_that_drops_the_old_text_or_is_always_active_is_refused() {
        assert_refused(&ENTRY.replace("$old", "x > 2"), "x > 1", "must keep the old text");
        assert_refused(&ENTRY.replace("$on", "true"), "x > 1", "must depend on `$on`");
    }

    #[test]
    fn a_mistyped_key_is_refused() {
        assert_refused(&format!("{ENTRY}senario = 'a'"), "x > 1", "unknown key `senario`");
    }
}
