//! Settings that do not stop a node, but are named with their remedy.

use replica::config::{Config, generate_secret};

use super::{read, with_variables};

fn warnings(variables: &[(&str, &str)]) -> String {
    with_variables(variables).unwrap().warnings().join("\n")
}

#[test]
fn a_variable_with_single_underscores_is_named() {
    for name in ["REPLICA_SESSION_IDLE_TIMEOUT", "REPLICA_SESSION__IDLE_TIMEOUT"] {
        let expected = format!(
            "environment variable {name} is ignored; write REPLICA__SESSION__IDLE_TIMEOUT, with \
             double underscores"
        );
        assert_eq!(warnings(&[(name, "5m")]), expected);
        assert_eq!(warnings(&[(name, "5m"), ("REPLICA__SESSION__IDLE_TIMEOUT", "5m")]), "");
    }
    assert_eq!(warnings(&[("REPLICA_COUNT", "3"), ("REPLICA_NODE_PORT", "80")]), "");
}

#[test]
fn the_error_for_a_missing_secret_names_the_misspelled_variable_but_not_its_value() {
    let secret = generate_secret();
    let config = Config::load_with::<&str, _, _>(&[], [("REPLICA_CLUSTER_SECRET", &secret)]);
    let error = config.unwrap_err().to_string();
    assert!(error.contains("REPLICA_CLUSTER_SECRET is ignored"), "{error}");
    assert!(!error.contains(&secret), "{error}");
}

#[test]
fn more_memory_than_the_machine_has_is_named() {
    let warning = warnings(&[("REPLICA__LIMITS__MEMORY", "999999GiB")]);
    assert!(warning.contains("limits.memory = \"999999GiB\" is more than the "), "{warning}");
    assert_eq!(warnings(&[("REPLICA__LIMITS__MEMORY", "16MiB")]), "");
}

#[test]
fn an_srv_name_among_the_seeds_is_named() {
    let config = read("cluster = { name = 'a', seeds = 'my_app, _quic._udp.app.example' }");
    let expected = "cluster.seeds: _quic._udp.app.example is an SRV name, but nodes look up only A \
                    and AAAA records; use a host name and a port, such as \"app.example:7001\"";
    assert_eq!(config.unwrap().warnings(), [expected]);
}

#[cfg(unix)]
#[test]
fn secrets_work_as_docker_and_kubernetes_mount_them() {
    use std::fs::{Permissions, set_permissions};
    use std::os::unix::fs::PermissionsExt as _;

    let folder = tempfile::tempdir().unwrap();
    let path = super::file(&folder, "secret", &generate_secret());
    let text = "resp.password_file = 'secret'\n\
                cluster = { seeds = [], secret_file = 'secret', retired_secrets_file = 'secret' }";
    for (permissions, count) in [(0o644, 3), (0o444, 3), (0o400, 0)] {
        set_permissions(&path, Permissions::from_mode(permissions)).unwrap();
        let config = Config::from_toml(text, folder.path()).unwrap();
        assert!(config.has_secret() && config.resp_password().is_ok());
        let warnings = config.warnings();
        assert_eq!(warnings.len(), count, "{warnings:?}");
        assert!(warnings.iter().all(|it| it.contains("can be read by others")), "{warnings:?}");
    }
}
