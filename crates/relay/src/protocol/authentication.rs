//! Authentication (NIP-42): a client signs the challenge of its connection to prove its key (RELAY-08).

use esker_nostr::{Event, EventFields, PublicKey, kind};

use crate::{client::Client, reason::PrefixedReason, url::OwnUrls};

/// The seconds by which the event's time may differ from the relay's.
const TOLERANCE: u64 = 600;

/// Checks a client's answer to its challenge, and returns the key that signed it.
pub(super) fn authenticate(
    event: &Event,
    client: &Client,
    urls: &OwnUrls,
    now: i64,
) -> Result<PublicKey, PrefixedReason> {
    let value = |name| {
        let mut tags = event.tags();
        tags.find(|tag| tag.name() == name).and_then(|tag| tag.value())
    };

    if event.kind() != kind::AUTH {
        return Err(PrefixedReason::invalid(format!(
            "an AUTH message must contain an event of kind {}",
            kind::AUTH
        )));
    }
    if event.created_at().abs_diff(now) > TOLERANCE {
        return Err(PrefixedReason::invalid(
            "`created_at` is more than ten minutes off the relay's time; check your clock",
        ));
    }
    if value("challenge") != Some(&client.challenge()) {
        return Err(PrefixedReason::invalid(
            "the `challenge` tag does not match this connection's challenge",
        ));
    }
    urls.check_relay(value("relay").unwrap_or_default(), client.is_local)?;

    event.verify().map_err(PrefixedReason::invalid)?;
    Ok(event.pubkey())
}
