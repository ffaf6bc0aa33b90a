//! Authenticated encryption of data at rest, with the cryptography provider of TLS.

use rustls::CipherSuite;
use rustls::crypto::cipher::Iv;
use rustls::quic::{Algorithm, PacketKey};

use crate::tls::credentials::provider;

/// AES-256-GCM with one key.
#[derive(derive_more::Debug)]
#[debug("Cipher {{ .. }}")]
pub struct Cipher {
    algorithm: &'static dyn Algorithm,
    key: [u8; 32],
}

impl Cipher {
    /// Length of a nonce. Never use one twice for different data.
    pub const NONCE_BYTES: usize = 12;

    /// Length of the tag that follows encrypted data.
    pub const TAG_BYTES: usize = 16;

    /// The key must be random, or derived from a random one.
    pub fn new(key: [u8; 32]) -> Self {
        let provider = provider();
        let mut suites = provider.cipher_suites.iter();
        let suite = suites.find(|suite| suite.suite() == CipherSuite::TLS13_AES_256_GCM_SHA384);
        let algorithm = suite.and_then(|suite| suite.tls13()?.quic);
        Self { algorithm: algorithm.expect("both providers have AES-256-GCM for QUIC"), key }
    }

    /// Encrypts `data` in place, and returns the tag over it and `context`. `None` if it is too
    /// long for GCM.
    pub fn seal(
        &self,
        nonce: [u8; Self::NONCE_BYTES],
        context: &[u8],
        data: &mut [u8],
    ) -> Option<[u8; Self::TAG_BYTES]> {
        self.with(nonce).encrypt_in_place(0, context, data).ok()?.as_ref().try_into().ok()
    }

    /// Decrypts data with its tag in place. `None` if anything differs from when it was sealed.
    pub fn open<'a>(
        &self,
        nonce: [u8; Self::NONCE_BYTES],
        context: &[u8],
        sealed: &'a mut [u8],
    ) -> Option<&'a [u8]> {
        self.with(nonce).decrypt_in_place(0, context, sealed).ok()
    }

    /// The nonce of a QUIC packet is the IV XOR its number, so packet 0 is plain GCM.
    fn with(&self, nonce: [u8; Self::NONCE_BYTES]) -> Box<dyn PacketKey> {
        self.algorithm.packet_key(self.key.into(), Iv::from(nonce))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Test case 14 of the specification of GCM: key, nonce and one block are all zero.
    #[test]
    fn it_is_plain_aes_256_gcm() {
        let (cipher, mut data) = (Cipher::new([0; 32]), [0; 16]);
        let tag = cipher.seal([0; 12], &[], &mut data).unwrap();
        assert_eq!(u128::from_be_bytes(data), 0xcea7403d_4d606b6e_074ec5d3_baf39d18);
        assert_eq!(u128::from_be_bytes(tag), 0xd0d1c8a7_99996bf0_265b98b5_d48ab919);
        assert_eq!(cipher.open([0; 12], &[], &mut [data, tag].concat()), Some(&[0; 16][..]));
        assert_eq!(cipher.open([0; 12], b"other", &mut [data, tag].concat()), None);
    }
}
