//! The names of channels in Postgres (CW-04).
//!
//! A channel may have any name, but `LISTEN` and `NOTIFY` accept only short names that the
//! database's encoding can represent.

use esker_db_api::{Channel, RESERVED};
use sha2::{Digest, Sha256};

/// The longest name of a channel in Postgres, in bytes.
const MAX_NAME_BYTES: usize = 63;

const HASH_PREFIX: &str = "esker_";

/// The Postgres name of a channel.
///
/// It is the channel's own name, so that other programs can LISTEN and NOTIFY there. A name that Postgres does not accept
/// becomes a hash. So does a name of the store's own channels, together with the schema: handles on two schemas of one
/// database do not wake each other.
pub(crate) fn postgres_name(schema: &str, is_utf8_database: bool, channel: &Channel) -> String {
    let name = channel.as_str();
    if name.starts_with(RESERVED) {
        return hashed(&format!("{schema}\n{name}"));
    }

    let fits = name.len() <= MAX_NAME_BYTES && (is_utf8_database || name.is_ascii());
    if fits && !is_hashed(name) {
        name.to_owned()
    } else {
        hashed(name)
    }
}

/// The prefix, and the first 16 bytes of the name's SHA-256 as 32 hexadecimal digits.
fn hashed(name: &str) -> String {
    format!("{HASH_PREFIX}{}", const_hex::encode(&Sha256::digest(name)[..16]))
}

/// Returns `true` if a name has the form of a hashed one. Such a name is hashed too, so that it cannot collide with
/// another channel.
fn is_hashed(name: &str) -> bool {
    name.strip_prefix(HASH_PREFIX)
        .is_some_and(|hash| hash.len() == 32 && hash.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(schema: &str, channel: &str) -> String {
        postgres_name(schema, true, &Channel::new(channel))
    }

    #[test]
    fn cw_04_a_channel_has_its_own_name_where_postgres_accepts_it() {
        for plain in ["orders", "Two \"words\"", "Zürich", "esker_news", &"x".repeat(63)] {
            assert_eq!(name("esker", plain), plain);
        }
        let ascii = |channel: &str| postgres_name("esker", false, &Channel::new(channel));
        assert_eq!(ascii("orders"), "orders");
        assert_eq!(ascii("Zürich").len(), 38);
    }

    #[test]
    fn cw_04_a_channel_name_of_any_length_fits_and_stays_its_own() {
        let long = "x".repeat(200);
        // As `'esker_' || left(encode(sha256('xx…'), 'hex'), 32)` in SQL.
        assert_eq!(name("esker", &long), "esker_aa20c23e3201834050679e1d88941b9a");
        let own = format!("{RESERVED}queue:orders");
        let names = [
            name("esker", &long),
            name("esker", &long[..199]),
            name("esker", &own),
            name("other", &own),
            // A name that looks like another's hash gets a hash itself.
            name("esker", &name("esker", &long)),
        ];
        for (i, name) in names.iter().enumerate() {
            assert!(is_hashed(name), "{name}");
            assert!(names[..i].iter().all(|earlier| earlier != name));
        }
        assert_eq!(name("other", &long), names[0]);
    }
}
