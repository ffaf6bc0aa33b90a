//! The features that the documentation tells users to enable.

use std::collections::BTreeSet;
use std::process::Command;

/// With two providers, rustls panics in a program that relies on the default one.
#[test]
fn the_commands_for_a_migration_add_no_cryptography_provider() {
    let pages = ["../../docs/use/migrate.md", "README.md"].map(std::fs::read_to_string);
    let text = pages.map(Result::unwrap).concat();
    let add = "cargo add --git REPOSITORY replica-stores";
    let commands: BTreeSet<_> = text.lines().filter_map(|line| line.strip_prefix(add)).collect();
    assert!(!commands.is_empty());
    for options in commands {
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args(["tree", "--frozen", "--edges=normal", "--features=replica/ring"]);
        let output = cargo.args(options.split_whitespace()).output().unwrap();
        let tree = String::from_utf8_lossy(&output.stdout);
        assert!(tree.contains(" ring v"), "{}", String::from_utf8_lossy(&output.stderr));
        assert!(!tree.contains("aws-lc-rs"), "{options}");
    }
}
