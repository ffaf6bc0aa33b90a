//! The inputs of the fuzz targets, for the tests and for `cargo x fuzz`.
//!
//! `corpus/TARGET.txt` has one input on each line: a name, a space, and the percent-encoded bytes.

#[allow(dead_code, reason = "the golden tests use the rest")]
#[path = "../../../crates/internal/protocol/tests/support/golden.rs"]
mod golden;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The bytes of each input, by its name.
pub(crate) type Inputs = BTreeMap<String, Vec<u8>>;

/// The inputs of these targets begin with a wire version.
pub(crate) const WIRE_TARGETS: [&str; 3] = ["frame", "message", "request"];

const FRAMES: &str = "crates/internal/protocol/tests/wire_golden.txt";
const MEMBERSHIP: &str = "crates/internal/membership/src/golden.txt";

/// The corpus of a target in the workspace at `root`.
pub(crate) fn path(root: &Path, target: &str) -> PathBuf {
    root.join(format!("cluster-tests/fuzz/corpus/{target}.txt"))
}

/// Valid inputs from files that other tests keep current: the golden bytes are the output of the
/// encoders, and `node.toml` has every key.
pub(crate) fn seeds(root: &Path, target: &str) -> io::Result<Inputs> {
    match target {
        "frame" => golden_samples(&root.join(FRAMES), |_| true),
        "message" => golden_samples(&root.join(MEMBERSHIP), |label| label.starts_with("message")),
        "request" => golden_samples(&root.join(MEMBERSHIP), |label| !label.starts_with("message")),
        "config" => Ok(settings(&fs::read_to_string(root.join("configs/node.toml"))?)),
        _ => Ok(Inputs::new()),
    }
}

fn golden_samples(file: &Path, is_wanted: fn(&str) -> bool) -> io::Result<Inputs> {
    let text = fs::read_to_string(file)?;
    let mut samples = Inputs::new();
    // The first line names the version.
    for label in text.lines().skip(1) {
        if label.starts_with(char::is_alphabetic) && is_wanted(label) {
            samples.insert(format!("seed {label}"), golden::bytes_of(&text, label));
        }
    }
    Ok(samples)
}

/// One input for each setting, also for those that are commented out.
fn settings(text: &str) -> Inputs {
    let mut settings = Inputs::new();
    let mut section = "";
    for line in text.lines() {
        let line = line.trim_start_matches('#');
        if line.starts_with('[') {
            section = line.trim_matches(['[', ']']);
        } else if let Some((key, _)) = line.split_once(" = ")
            && !key.starts_with(' ')
        {
            settings.insert(format!("seed {section}.{key}"), format!("{section}.{line}\n").into());
        }
    }
    settings
}

/// Reads the text of a corpus.
pub(crate) fn parse(text: &str) -> io::Result<Inputs> {
    let mut inputs = Inputs::new();
    for line in text.lines() {
        let (name, encoded) = line.split_once(' ').unwrap_or((line, ""));
        let Some(bytes) = decode(encoded) else {
            return Err(io::Error::other(format!("input {name}: a % needs two hex digits")));
        };
        if inputs.insert(name.to_owned(), bytes).is_some() {
            return Err(io::Error::other(format!("two inputs are named {name}; rename one")));
        }
    }
    Ok(inputs)
}

fn decode(encoded: &str) -> Option<Vec<u8>> {
    let mut parts = encoded.split('%');
    let mut bytes = Vec::from(parts.next()?);
    for part in parts {
        let (digits, plain) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend(plain.bytes());
    }
    Some(bytes)
}

/// The text of a corpus.
pub(crate) fn format(inputs: &Inputs) -> String {
    let mut text = String::new();
    for (name, bytes) in inputs {
        text.push_str(name);
        if !bytes.is_empty() {
            text.push(' ');
        }
        for byte in bytes {
            if byte.is_ascii_graphic() && *byte != b'%' {
                text.push(char::from(*byte));
            } else {
                text.push_str(&format!("%{byte:02x}"));
            }
        }
        text.push('\n');
    }
    text
}
