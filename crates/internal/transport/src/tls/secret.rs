//! Keys that are derived from the private key of a node. They do not depend on the cryptography
//! provider, because quinn accepts the keys of only one provider if a program enables both.

use hmac::{Hmac, KeyInit as _, Mac as _};
use quinn::crypto::{CryptoError, HmacKey};
use sha2::Sha256;

const MAC_BYTES: usize = 32;

/// A key for HMAC-SHA256.
pub(crate) struct Secret(Hmac<Sha256>);

impl Secret {
    pub(crate) fn new(key: &[u8]) -> Self {
        Self(Hmac::new_from_slice(key).expect("HMAC takes keys of any length"))
    }

    pub(crate) fn mac(&self, data: &[u8]) -> [u8; MAC_BYTES] {
        self.0.clone().chain_update(data).finalize().into_bytes().into()
    }
}

impl HmacKey for Secret {
    fn sign(&self, data: &[u8], signature: &mut [u8]) {
        signature.copy_from_slice(&self.mac(data));
    }

    fn signature_len(&self) -> usize {
        MAC_BYTES
    }

    fn verify(&self, data: &[u8], signature: &[u8]) -> Result<(), CryptoError> {
        self.0.clone().chain_update(data).verify_slice(signature).map_err(|_| CryptoError)
    }
}
