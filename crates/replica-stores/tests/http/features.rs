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

/// The stores that they replace have no absolute timeout.
#[test]
fn the_steps_of_a_migration_keep_active_users_signed_in() {
    let page = std::fs::read_to_string("../../docs/use/migrate.md").unwrap();
    let stores: Vec<_> = page.lines().filter(|line| line.starts_with("+    let store")).collect();
    assert_eq!(stores.len(), 2);
    assert!(stores.iter().all(|line| line.contains(".with_rolling_sessions()")), "{stores:?}");
}
