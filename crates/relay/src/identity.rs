//! The relay's secret keys, which all its nodes share through the store (RELAY-14).

use esker_coord_runtime::{Error, Outcome, Store, Table, engine};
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

/// Returns the secret with this name, or `None` if the store has none. Unlike `Signer::load`, it never creates one.
pub(crate) async fn stored_secret(store: &Store, name: &str) -> Result<Option<Vec<u8>>, Error> {
    let Some(tables) = engine(store).tables() else {
        return Ok(None);
    };
    // Scan the table of secrets page by page. Each row has a name and then a value.
    let mut after = Table::Secrets.cursor(None);
    loop {
        let rows = tables.read(Table::Secrets, String::new(), after).await?;
        if let Some(row) = rows.iter().find(|row| row[0].bytes() == name.as_bytes()) {
            return Ok(Some(row[1].bytes().to_vec()));
        }
        let Some(last) = rows.last() else { return Ok(None) };
        after = Table::Secrets.cursor(Some(last));
    }
}

/// The relay's keys, unless the store has none yet.
pub(crate) async fn stored_keys(store: &Store) -> Result<Option<Keys>, Error> {
    let secret = stored_secret(store, RELAY_KEY).await?;
    Ok(secret.and_then(|secret| Keys::from_secret(secret.try_into().ok()?)))
}

/// Sets a secret, whether or not it exists.
pub(crate) async fn replace_secret(store: &Store, name: &str, secret: Vec<u8>) -> Result<(), Error> {
    let missing = || Error::database("the secrets of this store cannot be replaced", Outcome::Aborted);
    engine(store)
        .tables()
        .ok_or_else(missing)?
        .replace_secret(name.to_owned(), secret)
        .await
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
