//! The version token: a signed cookie with the version that a browser has seen (rule K1).

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;
use smallvec::SmallVec;

use crate::limits::TOKEN_ENTRIES_MAX;
use crate::{HybridTime, Incarnation, SessionKey, Side, Time, VersionVector};

const LAYOUT: u8 = 1;
/// A [`Side`] follows the head (rule K4).
const LAYOUT_WITH_SIDE: u8 = 2;
const HEAD_BYTES: usize = 1 + 6;
const ENTRY_BYTES: usize = 16;
const MAC_BYTES: usize = 16;
const BYTES_MAX: usize = HEAD_BYTES + Side::BYTES + TOKEN_ENTRIES_MAX * ENTRY_BYTES + MAC_BYTES;

/// The bytes of a token. Those of up to six writers need no allocation.
type Buffer = SmallVec<u8, 144>;

/// The version vector that a client has seen, which makes it read its own writes on every node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VersionToken {
    /// What the client has seen. A copy that does not cover it is stale for this client.
    pub version: VersionVector,
    /// From this time on the session may have expired for idleness, so a node without it may say
    /// so.
    pub may_expire: Time,
}

/// The keys for version tokens. The first signs and all verify, so keys can be rotated without
/// logging users out.
#[derive(Clone, derive_more::Debug)]
#[debug("TokenKeys({} keys)", macs.len())]
pub struct TokenKeys {
    /// One HMAC per key, already fed with the cluster's identity.
    macs: Vec<Hmac<Sha256>>,
}

impl TokenKeys {
    /// Keys, bound to `cluster`: the cluster's name and generation. `None` if there is no key, or
    /// one is shorter than 16 bytes.
    #[must_use]
    pub fn new(keys: Vec<Vec<u8>>, cluster: &[u8]) -> Option<Self> {
        let usable = !keys.is_empty() && keys.iter().all(|key| key.len() >= 16);
        let prepared = |key: Vec<u8>| {
            let mut mac = Hmac::<Sha256>::new_from_slice(&key).ok()?;
            mac.update(&(cluster.len() as u64).to_be_bytes());
            mac.update(cluster);
            Some(mac)
        };
        let macs = if usable { keys.into_iter().map(prepared).collect() } else { None };
        macs.map(|macs| Self { macs })
    }

    /// The signed cookie value for the session `key`: at most 128 characters for four writers, 1.5
    /// kB for 64. Beyond that the oldest entries are dropped.
    #[must_use]
    pub fn sign(&self, key: SessionKey, token: &VersionToken) -> String {
        self.sign_with_side(key, token, None)
    }

    /// The same from a node that may miss other nodes. A side adds 16 characters.
    #[must_use]
    pub fn sign_with_side(
        &self,
        key: SessionKey,
        token: &VersionToken,
        side: Option<Side>,
    ) -> String {
        let mut version = token.version.clone();
        version.keep_newest(TOKEN_ENTRIES_MAX);
        let mut bytes = Buffer::new();
        bytes.push(if side.is_some() { LAYOUT_WITH_SIDE } else { LAYOUT });
        bytes.extend(&token.may_expire.0.min((1 << 48) - 1).to_be_bytes()[2..]);
        if let Some(side) = side {
            side.encode_into(&mut bytes);
        }
        for (incarnation, hlc) in version.iter() {
            bytes.extend(incarnation.0.to_be_bytes());
            bytes.extend(hlc.0.to_be_bytes());
        }
        let mac = mac(&self.macs[0], key, &bytes).finalize().into_bytes();
        bytes.extend(&mac[..MAC_BYTES]);
        URL_SAFE_NO_PAD.encode(bytes)
    }

    /// Reads a cookie value that this cluster signed for the session `key`.
    ///
    /// # Errors
    /// The value is not such a token. Treat the cookie as absent, and count it.
    pub fn verify(&self, key: SessionKey, text: &str) -> Result<VersionToken, TokenError> {
        Ok(self.verify_with_side(key, text)?.0)
    }

    /// The same with the side of the node that has signed the token, if the token names one.
    ///
    /// # Errors
    /// As for [`verify`](Self::verify).
    pub fn verify_with_side(
        &self,
        key: SessionKey,
        text: &str,
    ) -> Result<(VersionToken, Option<Side>), TokenError> {
        if text.len() > BYTES_MAX.div_ceil(3) * 4 {
            return Err(TokenError::Malformed);
        }
        let mut buffer = Buffer::new();
        buffer.resize(base64::decoded_len_estimate(text.len()), 0);
        let length =
            URL_SAFE_NO_PAD.decode_slice(text, &mut buffer).map_err(|_| TokenError::Malformed)?;
        let bytes = &buffer[..length];
        let body = bytes.len().checked_sub(MAC_BYTES).ok_or(TokenError::Malformed)?;
        let (body, mac) = bytes.split_at(body);
        let verifies = |keyed: &_| self::mac(keyed, key, body).verify_truncated_left(mac).is_ok();
        if !self.macs.iter().any(verifies) {
            return Err(TokenError::Forged);
        }
        parse(body)
    }

    /// Derives a key for another purpose from the signing key.
    #[must_use]
    pub fn derive(&self, purpose: &str) -> [u8; 32] {
        derive(&self.macs[0], purpose)
    }

    /// The same from each key, the signing key first: for data that outlives a rotation.
    #[doc(hidden)]
    #[must_use]
    pub fn derive_from_each(&self, purpose: &str) -> Vec<[u8; 32]> {
        self.macs.iter().map(|keyed| derive(keyed, purpose)).collect()
    }
}

fn derive(keyed: &Hmac<Sha256>, purpose: &str) -> [u8; 32] {
    let no_session = SessionKey([u8::MAX; SessionKey::BYTES]);
    mac(keyed, no_session, purpose.as_bytes()).finalize().into_bytes().into()
}

fn mac(keyed: &Hmac<Sha256>, key: SessionKey, body: &[u8]) -> Hmac<Sha256> {
    let mut mac = keyed.clone();
    mac.update(&key.0);
    mac.update(body);
    mac
}

fn parse(body: &[u8]) -> Result<(VersionToken, Option<Side>), TokenError> {
    let number = |bytes: &[u8]| bytes.iter().fold(0, |n, byte| (n << 8) | u64::from(*byte));
    if body.len() < HEAD_BYTES || !matches!(body[0], LAYOUT | LAYOUT_WITH_SIDE) {
        return Err(TokenError::Layout);
    }
    let (head, mut entries) = body.split_at(HEAD_BYTES);
    let mut side = None;
    if head[0] == LAYOUT_WITH_SIDE {
        let (encoded, rest) = entries.split_first_chunk().ok_or(TokenError::Malformed)?;
        side = Some(Side::decode(*encoded).ok_or(TokenError::Malformed)?);
        entries = rest;
    }
    let (entries, []) = entries.as_chunks::<ENTRY_BYTES>() else {
        return Err(TokenError::Malformed);
    };
    let entries = entries
        .iter()
        .map(|entry| (Incarnation(number(&entry[..8])), HybridTime(number(&entry[8..]))));
    let version = VersionVector::from_sorted(entries).map_err(|_| TokenError::Malformed)?;
    Ok((VersionToken { version, may_expire: Time(number(&head[1..])) }, side))
}

/// Why a version token is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// Truncated, too long, or not base64url.
    #[error("malformed token")]
    Malformed,
    /// Not signed by this cluster for this session.
    #[error("token not signed by this cluster for this session")]
    Forged,
    /// Signed, but in the format of another release.
    #[error("token from another release")]
    Layout,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(cluster: &str) -> TokenKeys {
        TokenKeys::new(vec![vec![1; 32]], cluster.as_bytes()).expect("one key")
    }

    fn token(writers: u64) -> VersionToken {
        let version =
            (0..writers).map(|i| (Incarnation(i << 50 | 9), HybridTime(u64::MAX - i))).collect();
        VersionToken { version, may_expire: Time(1_800_000_000_000) }
    }

    /// Tests rule token-is-version (K1): the token must fit into the cookies that browsers and load
    /// balancers support.
    #[test]
    fn tokens_are_short() {
        let key = SessionKey([3; 16]);
        for (writers, max) in [(1, 64), (4, 128), (64, 1_500), (100, 1_500)] {
            let text = keys("a").sign(key, &token(writers));
            assert!(text.len() <= max, "{writers} writers: {}", text.len());
            let read = keys("a").verify(key, &text).expect("own token");
            assert_eq!(read.version.len() as u64, writers.min(64));
        }
    }

    #[test]
    fn a_token_carries_the_side_of_its_signer() {
        let key = SessionKey([3; 16]);
        let side = Side {
            standing: crate::SideStanding::Minority,
            nodes: 300,
            is_established: true,
            oldest: Incarnation(1 << 53),
            is_lasting: false,
        };
        for writers in [0, 1, 64] {
            let text = keys("a").sign_with_side(key, &token(writers), Some(side));
            assert_eq!(text.len(), keys("a").sign(key, &token(writers)).len() + 16);
            assert_eq!(keys("a").verify_with_side(key, &text), Ok((token(writers), Some(side))));
        }
    }

    /// Tests rule ignore-bad-tokens (K4): a token must be signed for this session by this cluster.
    #[test]
    fn forged_truncated_and_foreign_tokens_are_refused() {
        let key = SessionKey([3; 16]);
        let text = keys("a").sign(key, &token(2));
        assert_eq!(keys("a").verify(key, &text), Ok(token(2)));
        assert_eq!(keys("b").verify(key, &text), Err(TokenError::Forged));
        assert_eq!(keys("a").verify(SessionKey([4; 16]), &text), Err(TokenError::Forged));
        for end in 0..text.len() {
            assert!(keys("a").verify(key, &text[..end]).is_err(), "{end} characters");
        }
        for at in 0..text.len() {
            let mut forged = text.clone().into_bytes();
            forged[at] = if forged[at] == b'A' { b'B' } else { b'A' };
            let forged = String::from_utf8(forged).expect("ASCII");
            // The last character may carry unused bits, which the decoder refuses.
            assert!(keys("a").verify(key, &forged).is_err(), "character {at}");
        }
        assert!(keys("a").verify(key, &"A".repeat(100_000)).is_err());
    }

    /// Tests rule token-is-version (K1): a key is replaced by adding a new one in front.
    #[test]
    fn the_first_key_signs_and_all_verify() {
        let key = SessionKey([3; 16]);
        let old = keys("a").sign(key, &token(1));
        let both = TokenKeys::new(vec![vec![2; 32], vec![1; 32]], b"a").expect("two keys");
        assert_eq!(both.verify(key, &old), Ok(token(1)));
        assert_eq!(keys("a").verify(key, &both.sign(key, &token(1))), Err(TokenError::Forged));
        assert!(TokenKeys::new(vec![], b"a").is_none());
        assert!(TokenKeys::new(vec![vec![1; 15]], b"a").is_none());
    }
}
