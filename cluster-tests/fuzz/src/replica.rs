//! Cookies and configuration files.

mod service;

use replica::{Config, SessionId};

use service::SERVICE;

/// The required keys.
const NEEDED: &str = "cluster.name = \"shop\"\n\
    cluster.members = { n1 = \"10.0.0.1:7001\", n2 = \"10.0.0.2:7001\" }\n";

/// Parses `bytes` as a configuration, alone and after the required keys.
///
/// # Panics
/// An error is empty, or a line of it does not name the source and the key.
pub fn config(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    let is_valid_alone = read(&text);
    read(&format!("{NEEDED}{text}")) || is_valid_alone
}

fn read(text: &str) -> bool {
    let error = match Config::from_toml(text, "") {
        Ok(config) => {
            // The configuration is shown in logs.
            assert!(!format!("{config:?}").is_empty());
            return true;
        }
        Err(error) => error,
    };
    assert!(!error.problems().is_empty(), "refused for no reason");
    for problem in error.problems() {
        let line = problem.to_string();
        let is_placed = line.starts_with("configuration");
        assert!(
            is_placed && (!problem.key().is_empty() || line.len() > 20),
            "uninformative message: {line}"
        );
        assert!(line.contains(problem.key()), "{} is not in: {line}", problem.key());
    }
    false
}

/// Sends `bytes` as a cookie header, as a session id, and as the token of an existing session.
///
/// # Panics
/// The response is an error, a cookie in it does not parse back to the value that was written, or
/// the content of a token hides the session.
pub fn cookies(bytes: &[u8]) -> bool {
    let (id_name, token_name) =
        (&SERVICE.replica.cookie().name, &SERVICE.replica.cookie().token_name);
    SERVICE.ask(bytes);
    SERVICE.ask(&[id_name.as_bytes(), b"=", bytes].concat());
    let text = format!("{id_name}={}; {token_name}=", SERVICE.known_id);
    let Some(answer) = SERVICE.ask(&[text.as_bytes(), bytes].concat()) else {
        return false;
    };
    assert_eq!(answer.body, "1", "the session is found whatever the token is");
    if let Some(text) = answer.cookies.get(id_name) {
        let id: SessionId = text.parse().expect("the id cookie is valid");
        assert_eq!(id.to_cookie(), *text);
    }
    true
}
