//! Checks that need the certificate.

use replica::Config;
use tempfile::TempDir;
use test_support::wait::TIMEOUT;

use super::{CLUSTER, with_cluster};

fn start(text: &str, certificate: &str) -> Result<(), String> {
    let name = certificate.parse().unwrap();
    with_cluster(text).unwrap().check_start(&name).map_err(|error| error.to_string())
}

#[test]
fn the_certificate_must_belong_to_a_member() {
    assert_eq!(start("", "n2"), Ok(()));
    assert_eq!(start("[node]\nname = \"n2\"\n", "n2"), Ok(()));
    assert_eq!(
        start("[tls]\ncert = \"n4.pem\"\n", "n4").unwrap_err(),
        "configuration: tls.cert = \"n4.pem\" names the node n4, which is not in \
         cluster.members (n1, n2, n3); add it there, or correct the name"
    );
    assert_eq!(
        start("[node]\nname = \"n1\"\n", "n2").unwrap_err(),
        "configuration: node.name = \"n1\" does not match the certificate, which is for node n2; \
         correct the name, or set tls.cert to that node's certificate"
    );
    assert_eq!(
        start("[node]\nadvertise = \"10.0.0.1:7001\"\n", "n2").unwrap_err(),
        "configuration: node.advertise = \"10.0.0.1:7001\" differs from cluster.members.n2 = \
         \"10.0.0.2:7001\"; make the two equal, or remove node.advertise"
    );
}

/// A problem with a file is reported at the key that names the file.
#[test]
fn a_missing_file_is_reported_at_its_key() {
    let folder = TempDir::new().unwrap();
    let shown = folder.path().display();
    let load = |text: &str| Config::from_toml(&format!("{CLUSTER}{text}"), &folder).unwrap();
    assert_eq!(
        load("[tls]\nca = \"our.pem\"\n").identity().unwrap_err().to_string(),
        format!(
            "configuration: tls.ca = \"our.pem\" cannot be used: cannot read CA certificate \
             {shown}/our.pem: No such file or directory (os error 2); create it with `cert`, or \
             correct the path"
        )
    );
    assert_eq!(
        load("").identity().unwrap_err().to_string(),
        format!(
            "configuration: tls.ca = \"{shown}/ca.pem\" (the default) cannot be used: cannot read \
             CA certificate {shown}/ca.pem: No such file or directory (os error 2); create it with \
             `cert`, or correct the path"
        )
    );
    let error = load("[session]\ntoken_keys = \"our.keys\"\n").token_keys().unwrap_err();
    assert_eq!(
        error.to_string(),
        "configuration: session.token_keys = \"our.keys\" cannot be read (No such file or \
         directory (os error 2)); correct the path, or create the file with \
         `replica-node cert node`"
    );
}

#[test]
fn members_that_are_fixed_hold_every_session() {
    assert_eq!(
        start("[replication]\nmode = \"primary-backup\"\n", "n1").unwrap_err(),
        "configuration: replication.mode = \"primary-backup\" does not work with fixed members; \
         replace cluster.members with cluster.seeds"
    );
}

#[test]
fn only_a_node_that_refuses_without_a_majority_must_know_the_size_of_its_cluster() {
    let start = |rest: &str| {
        let config =
            Config::from_toml(&format!("[cluster]\nname = \"shop\"\nseeds = []\n{rest}"), "");
        config.map(drop).map_err(|error| error.to_string())
    };
    assert_eq!(start(""), Ok(()));
    let refuse = "without_majority = \"refuse\"\n";
    assert!(start(refuse).unwrap_err().starts_with("configuration: cluster.expect is missing"));
    assert_eq!(start(&format!("{refuse}expect = 3")), Ok(()));
}

#[test]
fn only_a_node_with_seeds_must_choose_a_folder_or_no_persistence() {
    let start_with = |seeds: &str, line: &str| {
        let text = format!("cluster = {{ name = 'shop', seeds = [{seeds}] }}\n{line}");
        let config = Config::from_toml(&text, "");
        config.and_then(|it| it.check_start(&"n1".parse().unwrap())).map_err(|it| it.to_string())
    };
    let missing = "configuration: persistence.dir is missing; add dir = \
        \"/var/lib/my-service/sessions\" to [persistence], with a folder that outlasts this \
        process; or enabled = false, and a stop of all nodes signs everybody out";
    for line in ["", "persistence.max_age = '1h'", "persistence.enabled = true"] {
        assert_eq!(start_with("'app'", line).unwrap_err(), missing, "{line}");
    }
    assert_eq!(
        start_with("'app'", "persistence = { dir = 'logs', enabled = false }").unwrap_err(),
        "configuration: persistence.enabled = false cannot be combined with persistence.dir; \
         remove it to keep the sessions on disk, or else remove persistence.dir"
    );
    for keys in ["dir = 'logs'", "enabled = false", "dir = 'logs', enabled = true"] {
        assert_eq!(start_with("'app'", &format!("persistence = {{ {keys} }}")), Ok(()), "{keys}");
    }
    assert_eq!(start_with("", ""), Ok(()));
    // Fixed members.
    assert_eq!(start("", "n1"), Ok(()));
}

/// A single node on loopback, with these further lines.
fn alone(lines: &str, folder: &TempDir) -> Config {
    let secret = replica::config::generate_secret();
    let text = format!(
        "node.listen = \"127.0.0.1:0\"\n{lines}\n[cluster]\nseeds = []\nsecret = \"{secret}\""
    );
    Config::from_toml(&text, folder).unwrap()
}

fn check(config: &Config) -> Result<Option<String>, String> {
    config.try_start(&config.identity().unwrap()).map_err(|error| error.to_string())
}

#[tokio::test]
async fn a_wildcard_to_advertise_fails_the_check_but_not_the_start() {
    let folder = TempDir::new().unwrap();
    for wildcard in ["0.0.0.0:7001", "[::]:7001"] {
        let config = alone(&format!("node.advertise = \"{wildcard}\""), &folder);
        let message = check(&config).unwrap_err();
        assert!(message.starts_with("configuration: node.advertise = "), "{message}");
        assert!(message.contains("not a wildcard"), "{message}");
        assert_eq!(config.node().advertise, None);
        let node = replica::Replica::start(config).await.unwrap();
        tokio::time::timeout(TIMEOUT, node.ready()).await.expect("the node becomes ready");
    }
}

#[test]
fn the_check_tries_the_folder_for_sessions_and_leaves_nothing() {
    let folder = TempDir::new().unwrap();
    let config = alone("persistence.dir = \"a/sessions\"", &folder);
    assert_eq!(check(&config), Ok(None));
    assert!(!folder.path().join("a").exists());
    std::fs::write(folder.path().join("a"), "").unwrap();
    let message = check(&config).unwrap_err();
    assert!(message.contains("persistence.dir = \"a/sessions\" must be a folder"), "{message}");
}
