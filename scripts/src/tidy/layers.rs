//! Checks that the modules of the large crates and folders import each other in one direction only.

use super::Finding;
use super::tree::Tree;

/// A source folder, and its modules from the bottom up. A module may name those before it.
type Layers = (&'static str, &'static str);

const FOLDERS: [Layers; 4] = [
    (
        "crates/internal/protocol/src/",
        "limits counters violation ack range session_events wire_version retry_budget codec numbers \
         membership member_list liveness options profile persistence store cluster unavailable event message \
         wire lanes users ends touches outbox reporter unsynced commit repair handoff memory \
         capacity read locks node fencing standing",
    ),
    (
        "crates/internal/keyspace/src/",
        // The first four are items of the root, which every layer may use.
        "Keyspace WeakKeyspace Scope count limits error types host layout meaning scope records \
         atomicity commands",
    ),
    (
        "crates/replica/src/",
        "limits system signal runtime fatal read_mostly refusals config error secrets persistence \
         machine cluster session replica status operate start local testing web",
    ),
    (
        "crates/replica/src/session/",
        // `Session` is an item of the root. A working copy may hold the session of a guest.
        "key repository users credentials Session working_copy open ended attributes commit logins \
         request",
    ),
];

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    FOLDERS.into_iter().flat_map(|layers| check_folder(tree, layers)).collect()
}

fn check_folder(tree: &Tree, (folder, modules): Layers) -> Vec<Finding> {
    let rank = |name: &str| modules.split(' ').position(|module| module == name);
    let (_, below_root) = folder.split_once("src/").unwrap_or_default();
    let prefix = format!("::{}", below_root.replace('/', "::"));
    let mut findings = Vec::new();
    for (file, rust) in tree.rust().filter(|(file, _)| !file.is_test()) {
        let Some(path) = file.path.strip_prefix(folder) else { continue };
        let module = first_name(path);
        // The root exports everything. Only tests use the last two.
        if matches!(module, "lib" | "mod" | "fixtures" | "test_host") {
            continue;
        }
        let Some(own_rank) = rank(module) else {
            let message = format!("add `{module}` to the layers of its folder in {}", file!());
            findings.push(Finding::new(&file.path, 0, message));
            continue;
        };
        let roots = rust.words().filter(|word| word.text == "crate");
        for root in roots.filter(|word| !rust.is_test_line(word.line)) {
            let Some(used) = root.after.strip_prefix(&prefix).map(first_name) else { continue };
            let message = match rank(used) {
                Some(rank) if rank <= own_rank => continue,
                Some(_) => format!("`{module}` is below `{used}`; move what both need down"),
                None => "name the item by its module, not by its export from the root".to_owned(),
            };
            findings.push(Finding::new(&file.path, root.line, message));
        }
    }
    findings
}

fn first_name(path: &str) -> &str {
    path.split(|letter: char| !letter.is_alphanumeric() && letter != '_').next().unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::super::tree::planted;
    use super::*;

    fn findings(path: &str, code: &str) -> usize {
        check_folder(&planted(&[(path, code)]), ("src/", "low middle high")).len()
    }

    #[test]
    fn a_module_names_only_itself_and_lower_ones() {
        assert_eq!(findings("src/middle/a.rs", "use crate::low::A; use crate::middle::B;"), 0);
        assert_eq!(findings("src/middle.rs", "pub(crate) fn f() { crate::high::g() }"), 1);
        assert_eq!(findings("src/low.rs", "#[cfg(test)]\nmod tests {\nuse crate::high;\n}"), 0);
    }

    #[test]
    fn the_modules_of_a_folder_have_an_order_of_their_own() {
        let code = "use crate::outside::A; use crate::part::low::B; use crate::part::high::C;";
        let tree = planted(&[("src/part/low/a.rs", code), ("src/part/mod.rs", code)]);
        assert_eq!(check_folder(&tree, ("src/part/", "low high")).len(), 1);
    }

    #[test]
    fn neither_the_root_nor_a_new_module_hides_an_arrow() {
        assert_eq!(findings("src/low.rs", "use crate::High; use crate::{high, middle};"), 2);
        assert_eq!(findings("src/new.rs", ""), 1);
        assert_eq!(findings("src/lib.rs", "pub use crate::high::High;"), 0);
    }
}
