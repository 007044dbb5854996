//! Secret keys that sign events (BIP-340), for tests, tools and clients.

use std::fmt;

use secp256k1::{Keypair, schnorr};
use sha2::{Digest, Sha256};

use crate::{
    event::{Event, PublicKey},
    layout::Draft,
    nip19,
};

/// A key pair. [Generate](Self::generate) one, or read a secret key with [`str::parse`].
///
/// Only [`reveal_nsec`](Self::reveal_nsec) returns the secret key. `Debug` shows the public key, and there is
/// no `Display` or `Serialize`.
#[derive(Clone)]
pub struct Keys {
    pair: Keypair,
    public: PublicKey,
}

impl Keys {
    /// Generates a key pair from the operating system's random numbers.
    ///
    /// # Panics
    ///
    /// Panics if the system cannot provide random numbers.
    pub fn generate() -> Self {
        loop {
            let mut secret = [0; 32];
            getrandom::fill(&mut secret).expect("the system has random numbers");
            if let Some(keys) = Self::from_secret(secret) {
                return keys;
            }
        }
    }

    /// Returns the secret key as `nsec1…`, to save in a keychain. Anyone who sees it can sign as its owner.
    pub fn reveal_nsec(&self) -> String {
        nip19::encode("nsec", &self.pair.to_secret_bytes())
    }

    /// Creates a key pair from a secret key. Returns `None` if the secret is zero or not below the group order.
    pub fn from_secret(secret: [u8; 32]) -> Option<Self> {
        let pair = Keypair::from_secret_bytes(secret).ok()?;
        let public = PublicKey(pair.x_only_public_key().0.to_byte_array());
        Some(Self { pair, public })
    }

    /// Derives a key pair from a seed, for tests and generated corpora. These keys are not secret.
    pub fn from_seed(seed: u64) -> Self {
        let mut secret = Sha256::digest(seed.to_le_bytes());
        loop {
            match Self::from_secret(secret.into()) {
                Some(keys) => return keys,
                None => secret = Sha256::digest(secret),
            }
        }
    }

    /// The public key.
    pub fn public(&self) -> PublicKey {
        self.public
    }

    /// Creates and signs an event. The signature is deterministic (BIP-340 without auxiliary randomness).
    ///
    /// The input is not validated. Relays refuse an event with an empty tag or a `created_at` below 0, as
    /// [`Event::parse`] does.
    ///
    /// # Panics
    ///
    /// Panics if the event's JSON would be larger than 4 GiB.
    pub fn sign<S: AsRef<str>>(&self, kind: u16, created_at: i64, tags: &[Vec<S>], content: &str) -> Event {
        let draft = Draft::unsealed(&self.public.0, kind, created_at, tags, content);
        let id = draft.id();
        let sig = schnorr::sign_no_aux_rand(&id.0, &self.pair);
        let json = draft.seal(id, sig.as_byte_array());
        Event::from_canonical(json).expect("a sealed draft is canonical JSON")
    }

    /// Like [`sign`](Self::sign), but fills the signature with zeros. This is many times faster, and is enough for
    /// testing stores, which leave signature verification to their callers.
    pub fn unsigned<S: AsRef<str>>(
        &self,
        kind: u16,
        created_at: i64,
        tags: &[Vec<S>],
        content: &str,
    ) -> Event {
        let draft = Draft::unsealed(&self.public.0, kind, created_at, tags, content);
        let id = draft.id();
        Event::from_canonical(draft.seal(id, &[0; 64])).expect("a sealed draft is canonical JSON")
    }
}

/// Shows only the public key.
impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Keys").field(&self.public).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{EventFields, hex};

    #[test]
    fn secrets_out_of_range_are_no_keys() {
        assert!(Keys::from_secret([0; 32]).is_none());
        assert!(Keys::from_secret([0xff; 32]).is_none());
        assert!(Keys::from_secret([1; 32]).is_some());
    }

    #[test]
    fn the_public_key_is_that_of_bip_340() {
        // BIP-340, test vector 0: the secret 3.
        let mut secret = [0; 32];
        secret[31] = 3;
        let public = Keys::from_secret(secret).unwrap().public();
        assert_eq!(
            public.to_string(),
            "f9308a019258c31049344f85f89d5229b531c845836f99b08601f113bce036f9"
        );
    }

    #[test]
    fn signing_is_deterministic_and_verifies() {
        let keys = Keys::from_seed(7);
        let tags = [vec!["e", "x\n"], vec!["p"]];
        let event = keys.sign(1, 1_700_000_000, &tags, "hello \"world\"\u{7f}");
        assert_eq!(event.verify(), Ok(()));
        assert_eq!(
            event,
            Keys::from_seed(7).sign(1, 1_700_000_000, &tags, "hello \"world\"\u{7f}")
        );
        assert_ne!(
            event.id(),
            keys.sign(1, 1_700_000_001, &tags, "hello \"world\"\u{7f}").id()
        );
        assert_ne!(keys.public(), Keys::from_seed(8).public());
        assert_eq!(Event::parse(event.json()), Ok(event));
    }

    #[test]
    fn secrets_are_not_shown() {
        let shown = format!("{:?}", Keys::from_secret([1; 32]).unwrap());
        assert!(!shown.contains(&hex::encode(&[1; 32])));
    }
}
