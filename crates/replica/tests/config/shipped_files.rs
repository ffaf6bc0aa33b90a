//! The files in `configs/`: complete, commented, equal to the defaults.

use std::fs;
use std::path::Path;

use protocol::Copies;
use replica::config::Config;

use super::{read, with_cluster, with_variables};

pub(super) fn shipped(name: &str) -> String {
    let configs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../configs");
    fs::read_to_string(configs.join(name)).unwrap()
}

#[test]
fn node_toml_equals_the_defaults() {
    let written = read(&shipped("node.toml")).unwrap();
    let defaults = with_cluster("").unwrap();
    assert_eq!(written.node(), defaults.node());
    let (mut cluster, name) = (written.cluster().clone(), defaults.cluster().name.clone());
    (cluster.name, cluster.seeds, cluster.expect) = (name, Vec::new(), 1);
    cluster.members = defaults.cluster().members.clone();
    assert_eq!(cluster, *defaults.cluster());
    assert_eq!(written.replication(), defaults.replication());
    assert_eq!(written.session(), defaults.session());
    assert_eq!(written.tls(), defaults.tls());
    assert_eq!(written.revocation().given, defaults.revocation().given);
    assert_eq!(written.limits(), defaults.limits());
    assert_eq!(written.resp(), defaults.resp());
    assert_eq!(written.persistence(), defaults.persistence());
}

/// Optional keys without a default are in the file as comments without a space after `#`.
fn uncommented(text: &str) -> String {
    let is_key = |line: &&str| line.starts_with('#') && !line.starts_with("# ") && *line != "#";
    let lines = text.lines().map(|line| if is_key(&line) { &line[1..] } else { line });
    lines.collect::<Vec<_>>().join("\n")
}

#[test]
fn node_toml_has_every_key_and_no_other() {
    let text = uncommented(&shipped("node.toml"));
    // These exclude other keys.
    let alternatives = ["members = ", "secret", "retired_secrets", "move_to", "enabled = "];
    let is_kept = |line: &&str| !alternatives.iter().any(|key| line.starts_with(key));
    read(&text.lines().filter(is_kept).collect::<Vec<_>>().join("\n")).unwrap();
    let table: toml::Table = text.parse().unwrap();
    for key in Config::keys() {
        let (sections, name) = key.rsplit_once('.').unwrap_or(("", &key));
        let mut sections = sections.split('.').filter(|section| !section.is_empty());
        let section = sections.try_fold(&table, |table, section| table.get(section)?.as_table());
        assert!(section.is_some_and(|section| section.contains_key(name)), "{key}");
    }
}

#[test]
fn every_value_of_node_toml_is_explained() {
    let text = shipped("node.toml");
    let lines: Vec<&str> = text.lines().collect();
    for pair in lines.windows(2) {
        let is_key = pair[1].contains(" = ") && !pair[1].starts_with("# ");
        let explained = pair[0].starts_with("# ") || pair[0] == "[app]";
        assert!(!is_key || explained, "{}", pair[1]);
    }
}

#[test]
fn the_two_ways_to_replicate_differ_in_one_line() {
    for (folder, copies) in [(".", 2), ("compose", 3)] {
        let [all, primary] =
            ["all-to-all", "primary-backup"].map(|name| shipped(&format!("{folder}/{name}.toml")));
        let differing: Vec<_> = all.lines().zip(primary.lines()).filter(|(a, b)| a != b).collect();
        assert_eq!(differing, [("mode = \"all-to-all\"", "mode = \"primary-backup\"")]);
        assert_eq!(all.lines().count(), primary.lines().count());
        assert_eq!(read(&all).unwrap().replication().copies, Copies::All);
        let copies = Copies::Count(copies.try_into().unwrap());
        assert_eq!(read(&primary).unwrap().replication().copies, copies);
    }
}

/// The documents explain no key themselves, but they name keys.
#[test]
fn documents_name_only_keys_that_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let keys = Config::keys();
    let is_section = |name: &str| keys.iter().any(|key| key.starts_with(&format!("{name}.")));
    let is_file =
        |name: &str| [".toml", ".pem", ".key", ".rs"].iter().any(|end| name.ends_with(end));
    let mut pages = vec![root.join("README.md")];
    for folder in ["use", "operate", "reference", "internals"] {
        for entry in fs::read_dir(root.join("docs").join(folder)).unwrap() {
            let path = entry.unwrap().path();
            if path.extension().is_some_and(|end| end == "md") {
                pages.push(path);
            }
        }
    }
    let mut named = 0;
    for page in pages {
        let text = fs::read_to_string(&page).unwrap();
        for code in text.lines().flat_map(|line| line.split('`').skip(1).step_by(2)) {
            let name = code.split([' ', ':']).next().unwrap();
            let has_section = name.split_once('.').is_some_and(|(first, _)| is_section(first));
            if has_section && !is_file(name) && !name.contains('(') {
                let exists = keys.iter().any(|key| key == name) || is_section(name);
                assert!(exists, "{} names `{name}`, which is not a key", page.display());
                named += 1;
            }
        }
    }
    assert!(named > 0);
}

/// The range that the code names when it refuses a value of this key as too large.
fn range_of(key: &str) -> Option<String> {
    let variable = format!("REPLICA__{}", key.to_uppercase().replace('.', "__"));
    ["999999999", "9999days", "9999GiB"].into_iter().find_map(|value| {
        let error = with_variables(&[(&variable, value)]).err()?.to_string();
        Some(error.split_once("is out of bounds; use ")?.1.lines().next()?.replace("1day", "24h"))
    })
}

#[test]
fn node_toml_states_the_ranges_of_the_code() {
    // Another key limits these further, and the comment names that one.
    let dependent = ["idle_timeout", "anonymous_idle_timeout", "handshakes_before_retry", "expect"];
    let text = uncommented(&shipped("node.toml"));
    let mut section = "";
    let mut comment = String::new();
    let mut compared = 0;
    for line in text.lines() {
        if let Some(words) = line.strip_prefix('#') {
            comment += words;
            continue;
        }
        if line.starts_with('[') {
            section = line.trim_matches(['[', ']']);
        } else if let Some((name, _)) = line.split_once(" = ")
            && !dependent.contains(&name)
            && let Some(range) = range_of(&format!("{section}.{name}"))
        {
            assert!(comment.contains(&format!(" {range}.")), "{section}.{name} accepts {range}");
            compared += 1;
        }
        comment.clear();
    }
    assert!(compared > 0);
}
