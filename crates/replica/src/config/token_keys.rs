//! The file with the keys that sign tokens, one per line. The first key signs, and all keys verify.
//! To rotate, insert a new first line.
//!
//! The keys are secrets of the whole cluster. No message shows any part of them, and a file that
//! other users can read is refused.

use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use session::TokenKeys;
use transport::{ClusterName, exposed_permissions};

use super::error::{ConfigError, Fault, Problem, ValueSource};
use super::source::read_bounded;

/// The key that names the file.
pub(super) const KEY: &str = "session.token_keys";

/// Length of a new key, in bytes.
const KEY_BYTES: usize = 32;

/// Minimum length of a key, in bytes; shorter keys could be guessed.
const KEY_BYTES_MIN: usize = 16;

/// Maximum number of keys. Each one adds to the cost of refusing a forged token.
const KEYS_MAX: usize = 16;

/// Size limit of the key file, in bytes.
const FILE_BYTES_MAX: u64 = 16 << 10;

/// Generates a random key as a line for the file, without the line break.
#[must_use]
pub fn generate_token_key() -> String {
    STANDARD.encode(random_key())
}

pub(super) fn random_key() -> [u8; KEY_BYTES] {
    let mut key = [0; KEY_BYTES];
    #[expect(clippy::expect_used, reason = "no secure key is possible without randomness")]
    getrandom::fill(&mut key).expect("the system provides random bytes");
    key
}

/// A token key file that can be reloaded.
#[derive(derive_more::Debug)]
#[debug("TokenKeyFile {{ path: {path:?}, .. }}")]
pub struct TokenKeyFile {
    path: PathBuf,
    cluster: ClusterName,
    /// Its content when it was last read.
    text: String,
}

impl TokenKeyFile {
    /// Opens the file. The keys are bound to `cluster`.
    ///
    /// # Errors
    /// The file is missing, other users can read it (on Unix), or it has no key, an invalid line or
    /// a key of fewer than 16 bytes. The message names the file; [`Config::token_keys`] also names
    /// the place where the path was set.
    ///
    /// [`Config::token_keys`]: super::Config::token_keys
    pub fn open(path: &Path, cluster: &ClusterName) -> Result<(Self, TokenKeys), ConfigError> {
        Self::read(path, cluster).map_err(|fault| file_error(path, fault))
    }

    pub(super) fn read(path: &Path, cluster: &ClusterName) -> Result<(Self, TokenKeys), Fault> {
        let text = read(path)?;
        let keys = parse(&text, cluster)?;
        Ok((Self { path: path.to_owned(), cluster: cluster.clone(), text }, keys))
    }

    /// Returns the new keys if the file has changed. After an error, keep the old keys and call
    /// again later.
    ///
    /// # Errors
    /// Same as [`open`](Self::open).
    pub fn reload(&mut self) -> Result<Option<TokenKeys>, ConfigError> {
        let file_error = |fault| file_error(&self.path, fault);
        let text = read(&self.path).map_err(file_error)?;
        if text == self.text {
            return Ok(None);
        }
        let keys = parse(&text, &self.cluster).map_err(file_error)?;
        self.text = text;
        Ok(Some(keys))
    }
}

fn file_error(path: &Path, fault: Fault) -> ConfigError {
    let value_source = ValueSource::File(path.display().to_string());
    let key = KEY.to_owned();
    Problem { value_source, key, value: None, fault }.into()
}

/// Reads a file that only its owner may read.
pub(super) fn read(path: &Path) -> Result<String, Fault> {
    let text = read_bounded(path, FILE_BYTES_MAX)?;
    match exposed_permissions(&path.metadata().map_err(Fault::Unreadable)?) {
        Some(permissions) => Err(Fault::Exposed { path: path.to_owned(), permissions }),
        None => Ok(text),
    }
}

/// Reads a file that others may read, as Docker and Kubernetes mount secrets, but not write.
pub(super) fn read_mounted(path: &Path) -> Result<String, Fault> {
    const OTHERS_WRITE: u32 = 0o022;

    match read(path) {
        Err(Fault::Exposed { permissions, .. }) if permissions & OTHERS_WRITE == 0 => {
            read_bounded(path, FILE_BYTES_MAX)
        }
        result => result,
    }
}

fn parse(text: &str, cluster: &ClusterName) -> Result<TokenKeys, Fault> {
    TokenKeys::new(keys(text)?, cluster.as_str().as_bytes()).ok_or(Fault::NoKey)
}

/// The lines that have more than a comment, with their numbers.
pub(super) fn entries(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let contents = text.lines().map(|line| line.split('#').next().unwrap_or_default().trim());
    (1..).zip(contents).filter(|(_, content)| !content.is_empty())
}

pub(super) fn keys(text: &str) -> Result<Vec<Vec<u8>>, Fault> {
    let mut keys = Vec::new();
    for (line_number, content) in entries(text) {
        let key = decode(content).ok_or(Fault::KeyEncoding { line: line_number })?;
        if key.len() < KEY_BYTES_MIN {
            let bytes = key.len();
            let bytes_min = KEY_BYTES_MIN;
            return Err(Fault::ShortKey { line: line_number, bytes, bytes_min });
        }
        keys.push(key);
    }
    if keys.len() > KEYS_MAX {
        return Err(Fault::TooManyKeys { keys_max: KEYS_MAX });
    }
    Ok(keys)
}

/// Decodes hexadecimal, or else base64 in either alphabet, padded or not.
pub(super) fn decode(text: &str) -> Option<Vec<u8>> {
    if text.len().is_multiple_of(2) && text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        let digit =
            |byte: u8| char::from(byte).to_digit(16).and_then(|digit| u8::try_from(digit).ok());
        let (pairs, _) = text.as_bytes().as_chunks();
        return pairs.iter().map(|&[high, low]| Some(digit(high)? << 4 | digit(low)?)).collect();
    }
    let standard = text.replace('-', "+").replace('_', "/");
    STANDARD_NO_PAD.decode(standard.trim_end_matches('=')).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster() -> ClusterName {
        "shop".parse().unwrap()
    }

    fn fault(text: &str) -> String {
        parse(text, &cluster()).unwrap_err().to_string()
    }

    #[test]
    fn keys_are_read_in_hexadecimal_and_in_base64() {
        let hexadecimal = "00ff".repeat(16);
        let bytes: Vec<u8> = [0x00, 0xff].repeat(16);
        let padded = STANDARD.encode(&bytes);
        let unpadded = padded.trim_end_matches('=').to_owned();
        let url = unpadded.replace('/', "_").replace('+', "-");
        for text in [&hexadecimal, &hexadecimal.to_uppercase(), &padded, &unpadded, &url] {
            assert_eq!(decode(text).as_ref(), Some(&bytes), "{text}");
        }
    }

    #[test]
    fn comments_and_empty_lines_are_skipped() {
        let key = generate_token_key();
        let text = format!("# made today\n\n  {key} # the new one\r\n{}\n", "ab".repeat(16));
        assert_eq!(format!("{:?}", parse(&text, &cluster()).unwrap()), "TokenKeys(2 keys)");
    }

    #[test]
    fn new_keys_differ_and_are_long_enough() {
        let (one, other) = (generate_token_key(), generate_token_key());
        assert_ne!(one, other);
        assert_eq!(decode(&one).unwrap().len(), KEY_BYTES);
    }

    #[test]
    fn wrong_lines_are_named_and_not_shown() {
        assert_eq!(
            fault("# none\n\n"),
            "holds no key; copy the file of another node, or for a new cluster add one line of 32 \
             random bytes in base64"
        );
        assert_eq!(
            fault("# secret\nsecret!\n"),
            "is neither base64 nor hexadecimal in line 2; write one key per line"
        );
        assert_eq!(
            fault(&"ab".repeat(15)),
            "has a key of 15 bytes in line 1; use at least 16 random bytes"
        );
        assert_eq!(
            fault(&format!("{}\n", generate_token_key()).repeat(17)),
            "holds more than 16 keys; remove the oldest, at the end"
        );
    }
}
