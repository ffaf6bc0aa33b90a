//! Settings as people type them mean the same as the clean form, or are refused with the cause.

use std::collections::BTreeMap;

use replica::Config;

use super::{CLUSTER, read, with_variables};

/// A key, a value as somebody types it, and its clean form.
const TEXTS: &[(&str, &str, &str)] = &[
    ("session.cookie.same_site", "Strict", "strict"),
    ("session.cookie.same_site", "NONE", "none"),
    ("session.cookie.secure", "False", "false"),
    ("session.cookie.partitioned", "TRUE", "true"),
    ("session.cookie.domain", "example.com.", "example.com"),
    ("session.at_max", "End Oldest", "end-oldest"),
    ("replication.mode", "Primary-Backup", "primary-backup"),
    ("replication.mode", "primary_backup", "primary-backup"),
    ("replication.mode", "PrimaryBackup", "primary-backup"),
    ("replication.ack", "QUORUM", "quorum"),
    ("limits.memory", "Auto", "auto"),
    ("limits.memory", "512Mi", "512MiB"),
    ("limits.memory", "512MB", "512MiB"),
    ("limits.memory", "512m", "512MiB"),
    ("limits.memory", "2 gb", "2GiB"),
    ("session.session_bytes_max", "64kB", "64KiB"),
    ("session.idle_timeout", "2H", "2h"),
    ("session.idle_timeout", "10 Minutes", "10m"),
    ("replication.ack_timeout", "50MS", "50ms"),
    ("node.listen", "localhost:7002", "127.0.0.1:7002"),
    ("node.listen", "LocalHost.:7002", "127.0.0.1:7002"),
    ("node.advertise", "N1.Example:7001", "n1.example:7001"),
    ("node.zone", "eu-1", "eu-1"),
    ("node.data_dir", "/var/lib/replica", "/var/lib/replica"),
];

fn variable(key: &str) -> String {
    format!("REPLICA__{}", key.replace('.', "__").to_uppercase())
}

/// Everything that a configuration means, or its error.
fn meaning(config: Result<Config, replica::config::ConfigError>) -> String {
    let all = |it: Config| {
        format!("{:?}", (it.node(), it.cluster(), it.replication(), it.session(), it.limits()))
    };
    config.map_or_else(|error| error.to_string(), all)
}

#[test]
fn a_typed_value_means_the_same_as_its_clean_form() {
    let from_variable = |key: &str, text: &str| {
        let variables = [
            ("REPLICA__CLUSTER__NAME", "shop"),
            ("REPLICA__CLUSTER__SEEDS", "app"),
            (&variable(key), text),
        ];
        Config::load_with::<&str, _, _>(&[], variables)
    };
    let from_file = |key: &str, text: &str| {
        read(&format!("cluster.name = \"shop\"\ncluster.seeds = \"app\"\n{key} = {text:?}"))
    };
    for (key, typed, clean) in TEXTS {
        let expected = meaning(Ok(from_variable(key, clean).unwrap()));
        assert_eq!(meaning(from_variable(key, typed)), expected, "{key} = {typed}");
        assert_eq!(meaning(from_variable(key, &format!(" {typed}\t\r\n"))), expected, "{key}");
        let expected = meaning(Ok(from_file(key, clean).unwrap()));
        assert_eq!(meaning(from_file(key, typed)), expected, "{key} = {typed:?}");
    }
}

#[test]
fn a_number_may_be_quoted() {
    let with = |value: &str| {
        let lines = format!("session.max_per_user = {value}\napp.port = {value}");
        read(&format!("cluster = {{ name = 'shop', seeds = [] }}\n{lines}"))
    };
    let config = with("'3'").unwrap();
    assert_eq!(config.session().max_per_user, Some(3));
    assert_eq!(config.app::<BTreeMap<String, u16>>().unwrap()["port"], 3);
    assert!(with("'0'").unwrap_err().to_string().contains("is out of bounds"));
}

#[test]
fn seeds_keep_their_final_dot_and_may_have_a_line_each() {
    let seeds = |text: &str| {
        let variables = [("REPLICA__CLUSTER__NAME", " shop\n"), ("REPLICA__CLUSTER__SEEDS", text)];
        meaning(Config::load_with::<&str, _, _>(&[], variables))
    };
    assert!(seeds("a.svc:7001,b.svc:7002").contains("[a.svc:7001, b.svc:7002]"));
    assert!(seeds("a.svc.\r\nb.svc.:7002\n").contains("[a.svc.:7001, b.svc.:7002]"));
    assert!(seeds("localhost.,10.0.0.1.").contains("[localhost:7001, 10.0.0.1:7001]"));
}

#[test]
fn a_member_may_advertise_its_address_with_a_final_dot() {
    let config = with_variables(&[
        ("REPLICA__NODE__NAME", "n1"),
        ("REPLICA__NODE__ADVERTISE", "n1.example.:7001"),
        ("REPLICA__CLUSTER__MEMBERS__N1", "n1.example:7001"),
    ]);
    assert_eq!(config.unwrap().node().advertise.as_ref().unwrap().host(), "n1.example.");
}

#[test]
fn a_capital_m_is_refused_as_minutes_or_months() {
    for typed in ["30M", "1h 30 M"] {
        let message = meaning(with_variables(&[("REPLICA__SESSION__IDLE_TIMEOUT", typed)]));
        assert!(message.contains("\"M\" can mean minutes or months"), "{message}");
    }
}

#[test]
fn characters_from_a_word_processor_are_named() {
    for line in ["node.zone =\u{a0}\"a\"", "node.zone = “a”"] {
        let message = meaning(read(line));
        assert!(message.contains("no-break space or a typographic quote"), "{message}");
    }
}

#[test]
fn the_types_of_an_application_decide_what_its_values_mean() {
    use serde::de::{Deserializer, Error, Visitor};

    struct Digits;
    impl Visitor<'_> for Digits {
        type Value = u64;

        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("digits")
        }

        fn visit_str<E: Error>(self, text: &str) -> Result<u64, E> {
            text.parse().map_err(E::custom)
        }
    }
    fn digits<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
        from.deserialize_u64(Digits)
    }
    #[derive(serde::Deserialize)]
    enum Level {
        Debug,
        #[serde(other)]
        Other,
    }
    #[derive(serde::Deserialize)]
    struct App {
        #[serde(deserialize_with = "digits")]
        n: u64,
        level: Level,
    }
    let config = read(&format!("{CLUSTER}[app]\nn = \"5\"\nlevel = \"debug\"")).unwrap();
    assert!(matches!(config.app().unwrap(), App { n: 5, level: Level::Other }));
}

#[test]
fn the_texts_of_an_application_keep_their_blanks() {
    #[derive(serde::Deserialize)]
    struct App {
        prompt: String,
    }
    let config = with_variables(&[("REPLICA__APP__PROMPT", "> ")]).unwrap();
    assert_eq!(config.app::<App>().unwrap().prompt, "> ");
}

#[cfg(unix)]
#[test]
fn files_may_begin_with_a_byte_order_mark() {
    use std::os::unix::fs::PermissionsExt as _;

    use tempfile::TempDir;

    use super::{NO_VARIABLES, file};

    let folder = TempDir::new().unwrap();
    let secret = format!("\u{feff}{}\r\n", replica::config::generate_secret());
    let secret = file(&folder, "secret", &secret);
    std::fs::set_permissions(secret, std::fs::Permissions::from_mode(0o600)).unwrap();
    let text = format!("\u{feff}node.name = \"n1\"\r\n{CLUSTER}secret_file = \"secret\"\r\n");
    let config = Config::load_with(&[file(&folder, "node.toml", &text)], NO_VARIABLES);
    assert!(config.unwrap().has_secret());
}
