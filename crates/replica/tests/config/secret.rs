//! Three variables configure a node, and no message shows the secret.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use replica::config::{Config, ConfigError, generate_secret};
use session::{SessionKey, VersionToken};

/// The names are those after `REPLICA__`.
fn load(variables: &[(&str, &str)]) -> Result<Config, ConfigError> {
    let variables = [("CLUSTER__SEEDS", "app.internal")].iter().chain(variables);
    Config::load_with::<&str, _, _>(
        &[],
        variables.map(|(name, value)| (format!("REPLICA__{name}"), value)),
    )
}

fn with_secret(secret: &str) -> Result<Config, ConfigError> {
    load(&[("CLUSTER__SECRET", secret)])
}

fn accepts_tokens_of(verifier: &Config, signer: &Config) -> bool {
    let key = SessionKey([1; SessionKey::BYTES]);
    let token = signer.token_keys().unwrap().sign(key, &VersionToken::default());
    verifier.token_keys().unwrap().verify(key, &token).is_ok()
}

#[test]
fn a_secret_seeds_and_a_folder_are_enough() {
    let config =
        load(&[("CLUSTER__SECRET", &generate_secret()), ("PERSISTENCE__DIR", "logs")]).unwrap();
    assert_eq!(config.cluster().seeds[0].to_string(), "app.internal:7001");
    assert_eq!(config.cluster().expect, 1);
    assert_eq!(config.node().listen.to_string(), "[::]:7001");
    assert_ne!(config.identity().unwrap().name(), config.identity().unwrap().name());
    assert!(accepts_tokens_of(&config, &config));
}

#[test]
fn seeds_get_the_default_port() {
    let secret = generate_secret();
    let seeds = ("CLUSTER__SEEDS", "a, b:9, 10.0.0.1, fd00::1, [fd00::2]");
    let config = load(&[("CLUSTER__SECRET", &secret), seeds]).unwrap();
    let expected = "[a:7001, b:9, 10.0.0.1:7001, [fd00::1]:7001, [fd00::2]:7001]";
    assert_eq!(format!("{:?}", config.cluster().seeds), expected);
}

#[test]
fn missing_variables_are_named() {
    let error = Config::load_with::<&str, _, _>(&[], super::NO_VARIABLES).unwrap_err().to_string();
    assert!(error.contains("add REPLICA__CLUSTER__SECRET"), "{error}");
    assert!(error.contains("add REPLICA__CLUSTER__SEEDS"), "{error}");
}

/// A node with a new secret cannot join, and a cluster with a new secret signs everybody out.
#[test]
fn a_new_secret_is_advised_only_for_a_new_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let missing_file = folder.path().join("secret");
    for loaded in [
        load(&[]),
        super::read(""),
        with_secret(""),
        with_secret(&generate_secret()[..62]),
        load(&[("CLUSTER__SECRET_FILE", missing_file.to_str().unwrap())]),
    ] {
        let error = loaded.unwrap_err().to_string();
        assert!(error.contains("the other nodes"), "{error}");
        assert!(error.contains("for a new cluster"), "{error}");
    }
}

#[test]
fn a_weak_secret_is_refused_and_not_shown() {
    let good = generate_secret();
    for weak in [
        "hunter2",
        "correct-horse-battery-staple-is-my-passwords",
        "CorrectHorseBatteryStapleIsMyPassword123450",
        &"0123456789abcdef".repeat(4),
        &STANDARD.encode("the quick brown fox jumps over a"),
        &good[..62],
    ] {
        assert_eq!(
            with_secret(&format!("{good},{weak}")).unwrap_err().to_string(),
            "environment variable REPLICA__CLUSTER__SECRET: cluster.secret is weak or incomplete: \
             secret 2 is not 32 random bytes in hexadecimal or base64; copy it from the other \
             nodes, or for a new cluster create one with `replica-node secret`"
        );
    }
    assert!(with_secret("").unwrap_err().to_string().contains("holds no secret"));
    assert!(
        with_secret(&[good.as_str(); 9].join(",")).unwrap_err().to_string().contains("more than 8")
    );
    with_secret(&replica::config::generate_token_key()).unwrap();
}

#[test]
fn a_secret_in_the_wrong_place_is_not_shown() {
    let secret = generate_secret();
    let mut texts = vec![format!("{:?}", with_secret(&secret).unwrap())];
    for name in
        ["CLUSTER__SECRET_FILE", "CLUSTER__SECRETS", "CLUSTER__SEEDS", "CLUSTER__NAME", "CLUSTER"]
    {
        texts.push(load(&[(name, &secret)]).unwrap_err().to_string());
    }
    for line in [format!("secret = {secret}"), format!("secret = [[\"{secret}\"]]")] {
        texts.push(super::read(&format!("[cluster]\n{line}")).unwrap_err().to_string());
    }
    for text in texts {
        assert!(!text.contains(&secret[..16]), "{text}");
    }
}

#[test]
fn each_step_of_a_rotation_accepts_the_tokens_of_its_neighbours() {
    let [old, new] = [generate_secret(), generate_secret()];
    let steps = [
        with_secret(&old),
        with_secret(&format!("{old},{new}")),
        with_secret(&format!("{new},{old}")),
        load(&[("CLUSTER__SECRET", &new), ("CLUSTER__RETIRED_SECRETS", &old)]),
    ]
    .map(Result::unwrap);
    for pair in steps.windows(2) {
        assert!(accepts_tokens_of(&pair[0], &pair[1]) && accepts_tokens_of(&pair[1], &pair[0]));
    }
    assert!(accepts_tokens_of(&steps[3], &steps[0]));
    assert!(!accepts_tokens_of(&with_secret(&new).unwrap(), &steps[0]));
}

#[test]
fn a_secret_excludes_certificate_files() {
    let error = load(&[("CLUSTER__SECRET", &generate_secret()), ("TLS__CERT", "n1.pem")]);
    assert!(error.unwrap_err().to_string().contains("cannot be combined with cluster.secret"));
}

#[cfg(unix)]
#[test]
fn files_hold_secrets_and_the_token_keys_from_before_them() {
    use std::fs::{Permissions, set_permissions};
    use std::os::unix::fs::PermissionsExt as _;

    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str, text: &str, permissions| {
        let path = super::file(&folder, name, text);
        set_permissions(&path, Permissions::from_mode(permissions)).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let secret = generate_secret();
    let exposed = load(&[("CLUSTER__SECRET_FILE", &file("exposed", &secret, 0o666))]);
    assert!(exposed.unwrap_err().to_string().contains("chmod 600"));
    let secrets = file("secrets", &format!("# new\n{secret}\n{}\n", generate_secret()), 0o600);
    let from_file = load(&[("CLUSTER__SECRET_FILE", &secrets)]).unwrap();
    assert!(accepts_tokens_of(&with_secret(&secret).unwrap(), &from_file));

    let keys = file("token.keys", &replica::config::generate_token_key(), 0o600);
    let before = [("CLUSTER__NAME", "shop"), ("SESSION__TOKEN_KEYS", &keys)];
    let after = load(&[before[0], before[1], ("CLUSTER__SECRET", &secret)]).unwrap();
    assert!(accepts_tokens_of(&after, &load(&before).unwrap()));
}
