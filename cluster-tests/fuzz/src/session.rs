//! The ids and tokens in cookies.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hmac::{Hmac, KeyInit as _, Mac as _};
use session::{SessionId, SessionKey, TokenError, TokenKeys};
use sha2::Sha256;

const SECRET: [u8; 16] = [1; 16];
const CLUSTER: &[u8] = b"fuzz";
const KEY: SessionKey = SessionKey([3; 16]);

/// Decodes `bytes` as the possible cookie contents: a session id, a token, and the body of a
/// correctly signed token.
///
/// # Panics
/// If a decoded value is encoded differently: then two strings would have the same meaning.
pub fn token(bytes: &[u8]) -> bool {
    let keys = TokenKeys::new(vec![SECRET.to_vec()], CLUSTER).expect("a long key");
    if let Ok(text) = std::str::from_utf8(bytes) {
        if let Ok(id) = text.parse::<SessionId>() {
            assert_eq!(id.to_cookie(), text);
        }
        if let Ok((token, side)) = keys.verify_with_side(KEY, text) {
            assert_eq!(keys.sign_with_side(KEY, &token, side), text);
        }
    }
    let text = signed(bytes);
    let verified = keys.verify_with_side(KEY, &text);
    match &verified {
        Ok((token, side)) => assert_eq!(keys.sign_with_side(KEY, token, *side), text),
        Err(error) => assert_ne!(*error, TokenError::Forged, "the signature is valid"),
    }
    verified.is_ok()
}

/// A fuzzer cannot guess the MAC, so its input is only the body.
fn signed(body: &[u8]) -> String {
    let mut mac = Hmac::<Sha256>::new_from_slice(&SECRET).expect("any length");
    mac.update(&(CLUSTER.len() as u64).to_be_bytes());
    mac.update(CLUSTER);
    mac.update(&KEY.0);
    mac.update(body);
    let mac = mac.finalize().into_bytes();
    URL_SAFE_NO_PAD.encode([body, &mac[..16]].concat())
}
