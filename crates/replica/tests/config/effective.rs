//! The effective settings that `replica-node check` prints.

use replica::config::{Config, generate_secret};

use super::shipped_files::shipped;
use super::{read, with_variables};

fn value_and_source(config: &Config, key: &str) -> [String; 2] {
    let mut settings = config.effective_settings().into_iter();
    let setting = settings.find(|setting| setting.key == key).unwrap();
    [setting.value, setting.source]
}

#[test]
fn each_setting_has_its_parsed_value_and_its_source() {
    let config = with_variables(&[("REPLICA__LIMITS__MEMORY", "1.5Gi")]).unwrap();
    assert_eq!(
        value_and_source(&config, "limits.memory"),
        ["\"1536MiB\"", "environment variable REPLICA__LIMITS__MEMORY"]
    );
    assert_eq!(value_and_source(&config, "session.at_max"), ["\"end-oldest\"", "default"]);
    assert_eq!(value_and_source(&config, "node.zone"), ["(not set)", "default"]);
    let [address, file] = value_and_source(&config, "cluster.members.n2");
    assert!(address == "\"10.0.0.2:7001\"" && file.ends_with("node.toml"), "{address} {file}");
}

#[test]
fn every_default_is_shown_and_reads_back_as_the_same_configuration() {
    let written = read(&shipped("node.toml")).unwrap();
    let [seeds, _] = value_and_source(&written, "cluster.seeds");
    let defaults = read(&format!("cluster = {{ name = 'demo', seeds = {seeds} }}")).unwrap();
    let mut lines = Vec::new();
    for (shown, expected) in defaults.effective_settings().iter().zip(written.effective_settings())
    {
        assert_eq!(shown.value, expected.value, "add {} to config/effective.rs", shown.key);
        if !shown.value.starts_with('(') {
            lines.push(format!("{} = {}", shown.key, shown.value));
        }
    }
    assert_eq!(format!("{:?}", read(&lines.join("\n")).unwrap()), format!("{defaults:?}"));
}

#[test]
fn no_secret_and_no_control_character_is_shown_under_any_key() {
    let secret = generate_secret();
    let config = read(&format!(
        "node.data_dir = '{secret}'
         cluster = {{ seeds = [], secret = ['{secret}'], retired_secrets = '{secret}' }}
         resp.move_from = 'redis://:hunter2@redis.example.com'
         resp.final = ['sess:*', '{secret}']
         resp.discard = [\"\\u001b[2J\"]"
    ));
    for setting in config.unwrap().effective_settings() {
        for hidden in [&secret, "hunter2", "\u{1b}"] {
            assert!(!setting.value.contains(hidden), "{setting:?}");
        }
    }
}
