//! The relay's secret keys, which all its nodes share through the store (RELAY-14).

use esker_coord_api::{Error, Outcome, Store};
use esker_events_api::Clock;
use esker_nostr::{Event, Keys, PublicKey};

/// The name of the relay's own key among the secrets of the store.
pub const RELAY_KEY: &str = "relay.key";

/// The name of the key that signs the console's sessions, and nothing else.
pub(crate) const SESSION_KEY: &str = "relay.sessions";

/// Signs events with one of the relay's keys.
#[derive(Debug, Clone)]
pub struct Signer {
    keys: Keys,
    clock: Clock,
}

impl Signer {
    /// Loads the key with this name, or creates it.
    pub(crate) async fn load(store: &Store, name: &str, clock: Clock) -> Result<Self, Error> {
        let secret = store.secret(name, new_secret()).await?;
        let keys = secret.try_into().ok().and_then(Keys::from_secret);
        let damaged = || {
            Error::database(
                format!("the secret `{name}` is not a valid key"),
                Outcome::Aborted,
            )
        };
        Ok(Self {
            keys: keys.ok_or_else(damaged)?,
            clock,
        })
    }

    /// Returns the public key.
    pub fn public_key(&self) -> PublicKey {
        self.keys.public()
    }

    pub(crate) fn keys(&self) -> &Keys {
        &self.keys
    }

    /// Signs an event with the relay's current time.
    pub fn sign<S: AsRef<str>>(&self, kind: u16, tags: &[Vec<S>], content: &str) -> Event {
        self.keys.sign(kind, self.clock.now(), tags, content)
    }
}

/// Returns a new secret key.
pub fn new_secret() -> [u8; 32] {
    loop {
        // Almost every number is a secret key.
        let secret = random();
        if Keys::from_secret(secret).is_some() {
            return secret;
        }
    }
}

/// Bytes that nobody can guess.
pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("the system has random numbers");
    bytes
}
