//! Invalid configurations: one clear line with file, key, value and remedy.

use std::fs;
use std::net::{TcpListener, UdpSocket};
use std::os::unix::fs::PermissionsExt as _;
use std::time::{Duration, SystemTime};

use test_support::process;
use transport::issue::{Ca, Validity};

use super::support::{Cluster, edit, program, refused};

/// The error must contain every part.
fn assert_error(cluster: &Cluster, parts: &[&str]) -> String {
    let printed = refused(&mut cluster.node("n1"));
    for part in parts {
        assert!(printed.contains(part), "{part} in {printed}");
    }
    printed
}

/// The error must begin with the file, the key and its value, and contain every part.
fn assert_error_at(cluster: &Cluster, key: &str, value: &str, parts: &[&str]) {
    let printed = assert_error(cluster, parts);
    let beginning = format!("error: {}: {key} = {value:?} ", cluster.config("n1").display());
    assert!(printed.starts_with(&beginning), "{beginning} in {printed}");
}

#[test]
fn a_missing_file_is_named_with_the_working_directory() {
    let folder = tempfile::tempdir().unwrap();
    let error = refused(program(["check", "--config", "library.toml"]).current_dir(folder.path()));
    let path = folder.path().canonicalize().unwrap().join("library.toml");
    assert!(error.contains(&format!("{} cannot be read", path.display())), "{error}");
}

/// The files named in the configuration of a node.
const FILES: [(&str, &str); 4] = [
    ("tls.ca", "ca.pem"),
    ("tls.cert", "node.pem"),
    ("tls.key", "node.key"),
    ("session.token_keys", "token.keys"),
];

#[test]
fn unknown_keys_and_wrong_types_are_reported_with_a_suggestion() {
    let cases: [(&str, &str, &[&str]); 4] = [
        ("ack =", "akc =", &["replication.akc", "did you mean", "ack"]),
        ("http =", "htpt =", &["app.htpt", "http"]),
        ("ack = \"one\"", "ack = 1", &["replication.ack", "1", "must be"]),
        ("127.0.0.1:0", "localhost", &["app.http", "localhost", "must be", "127.0.0.1:8080"]),
    ];
    for (from, to, parts) in cases {
        let cluster = Cluster::new(2);
        edit(&cluster.config("n1"), from, to);
        assert_error(&cluster, &[&["node.toml"], parts].concat());
    }
}

#[test]
fn an_invalid_environment_variable_is_reported() {
    let cluster = Cluster::new(2);
    let mut node = cluster.node("n1");
    node.env("REPLICA__SESSION__IDLE_TIMEOUT", "soon");
    let printed = refused(&mut node);
    assert!(
        printed.contains("REPLICA__SESSION__IDLE_TIMEOUT") && printed.contains("soon"),
        "{printed}"
    );
}

#[test]
fn a_missing_file_is_reported() {
    let printed = refused(&mut program(["run", "--config", "nowhere/node.toml"]));
    assert!(printed.contains("nowhere/node.toml"), "{printed}");
    for (key, file) in FILES {
        let cluster = Cluster::new(2);
        fs::remove_file(cluster.path("n1").join(file)).unwrap();
        assert_error_at(&cluster, key, file, &["cannot", "No such file", "cert"]);
    }
}

#[test]
fn an_invalid_file_is_reported() {
    for (key, file) in FILES {
        let cluster = Cluster::new(2);
        // Writing keeps the permissions, like an editor.
        fs::write(cluster.path("n1").join(file), "what is this?\n").unwrap();
        assert_error_at(&cluster, key, file, &[";"]);
        fs::remove_file(cluster.path("n1").join(file)).unwrap();
        fs::create_dir(cluster.path("n1").join(file)).unwrap();
        assert_error_at(&cluster, key, file, &["directory", "correct the path"]);
    }
}

#[test]
fn a_key_that_others_can_read_is_refused() {
    for (key, file) in [("session.token_keys", "token.keys"), ("tls.key", "node.key")] {
        let cluster = Cluster::new(2);
        let secret = cluster.path("n1").join(file);
        fs::set_permissions(&secret, fs::Permissions::from_mode(0o644)).unwrap();
        assert_error_at(&cluster, key, file, &["0644", &format!("chmod 600 {}", secret.display())]);
    }
}

#[test]
fn a_mismatched_key_is_refused() {
    let cluster = Cluster::new(2);
    fs::copy(cluster.path("n2/node.key"), cluster.path("n1/node.key")).unwrap();
    assert_error_at(&cluster, "tls.key", "node.key", &["node.pem", "does not belong", "; use"]);
}

#[test]
fn a_http_port_in_use_is_reported() {
    let cluster = Cluster::new(2);
    let holder = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = holder.local_addr().unwrap().to_string();
    edit(&cluster.config("n1"), "http = \"127.0.0.1:0\"", &format!("http = \"{address}\""));
    assert_error(&cluster, &["node.toml", "app.http", &address, "in use"]);
}

#[test]
fn a_quic_port_in_use_is_reported() {
    let cluster = Cluster::new(2);
    let text = fs::read_to_string(cluster.config("n1")).unwrap();
    let listen = text.lines().find_map(|line| line.strip_prefix("listen = ")).unwrap();
    let listen = listen.trim_matches('"');
    let _holder = UdpSocket::bind(listen).unwrap();
    assert_error_at(
        &cluster,
        "node.listen",
        listen,
        &[&format!("UDP {listen} is in use"), "; stop"],
    );
}

#[test]
fn a_certificate_outside_its_validity_is_refused() {
    let cluster = Cluster::new(2);
    let ca = cluster.path("ca");
    let ca = Ca::load(&ca.join("ca.pem"), &ca.join("ca.key")).unwrap();
    let (now, hour) = (SystemTime::now(), Duration::from_secs(3600));
    let past = Validity { from: now - 2 * hour, until: now - hour };
    let future = Validity { from: now + hour, until: now + 2 * hour };
    for (validity, reason) in [(past, "has expired"), (future, "is not valid yet")] {
        let issued = ca.node(&"n1".parse().unwrap(), validity).unwrap();
        fs::write(cluster.path("n1/node.pem"), issued.cert_pem).unwrap();
        fs::write(cluster.path("n1/node.key"), issued.key_pem).unwrap();
        assert_error_at(&cluster, "tls.cert", "node.pem", &[reason, "cert node", "clock"]);
    }
}

#[test]
fn a_certificate_of_another_authority_is_refused() {
    let (cluster, other) = (Cluster::new(2), Cluster::new(1));
    fs::copy(other.path("ca/ca.pem"), cluster.path("n1/ca.pem")).unwrap();
    assert_error_at(&cluster, "tls.cert", "node.pem", &["ca.pem", "not issued by", "; issue"]);
}

#[test]
fn a_certificate_of_another_cluster_is_refused() {
    let cluster = Cluster::new(2);
    edit(&cluster.config("n1"), "name = \"test\"", "name = \"prod\"");
    assert_error_at(&cluster, "tls.cert", "node.pem", &["test", "prod", "(`cluster.name`)"]);
}

#[test]
fn a_certificate_of_another_node_is_refused() {
    let cluster = Cluster::new(2);
    for file in ["node.pem", "node.key"] {
        fs::copy(cluster.path("n2").join(file), cluster.path("n1").join(file)).unwrap();
    }
    assert_error(&cluster, &["node.name", "n1", "n2"]);
}

#[test]
fn primary_backup_needs_agreed_membership() {
    let cluster = Cluster::fixed(3);
    let mut node = cluster.node("n1");
    node.env("REPLICA__REPLICATION__MODE", "primary-backup");
    let printed = refused(&mut node);
    assert!(printed.contains("primary-backup") && printed.contains("cluster.seeds"), "{printed}");
}

#[test]
fn check_reports_the_same_errors_as_a_start() {
    let cluster = Cluster::new(2);
    edit(&cluster.config("n1"), "name = \"test\"", "name = \"prod\"");
    let config = cluster.config("n1");
    let checked = refused(&mut program(["check", "--config", config.to_str().unwrap()]));
    assert_eq!(checked, refused(&mut cluster.node("n1")));
}

#[test]
fn a_generated_configuration_has_the_mode_a_session_log_and_cookies_for_loopback() {
    let cluster = Cluster::with(2, &["--mode=primary-backup"]);
    let config =
        replica::Config::from_toml(&fs::read_to_string(cluster.config("n1")).unwrap(), "").unwrap();
    assert!(config.replication().describe_mode().contains("primary-backup"));
    assert_eq!(config.persistence().dir, Some("sessions".into()));
    assert!(!config.session().cookie.secure);
}

#[test]
fn check_warns_if_revocations_would_be_forgotten() {
    let cluster = Cluster::new(2);
    let warnings = || {
        let output =
            process::output(program(["check", "--config"]).arg(cluster.config("n1"))).unwrap();
        assert!(output.status.success());
        String::from_utf8(output.stderr).unwrap()
    };
    assert_eq!(warnings(), "");
    edit(&cluster.config("n1"), "data_dir = \"data\"", "");
    assert_eq!(warnings(), "");
    edit(&cluster.config("n1"), "dir = \"sessions\"", "enabled = false");
    assert!(warnings().contains("tls.revoked on every node"));
}
