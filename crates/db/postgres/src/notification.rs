//! Notifications with a payload, which listeners outside Esker can read too (CW-01, CW-04).

use tokio_postgres::types::Type;

use crate::{Error, connections::Parameter, wakes::is_origin};

/// The largest payload of a notification, in bytes.
const MAX_PAYLOAD: usize = 7999;

/// A notification as Postgres takes it: text as it is, other bytes in Postgres's hexadecimal form.
pub(crate) struct Notification {
    /// The channel's name in Postgres.
    channel: String,
    /// The payload, followed by an empty one if it looks like a handle's origin.
    payloads: Vec<String>,
}

impl Notification {
    /// Sends the notification, with the values of `parameters`.
    pub(crate) const SQL: &'static str = "SELECT pg_notify($1, payload) FROM unnest($2) AS payload";

    /// Encodes a payload for the channel with this Postgres name. Fails if the payload is too large.
    pub(crate) fn new(channel: String, payload: &[u8]) -> Result<Self, Error> {
        let text = str::from_utf8(payload).ok().filter(|text| !text.contains('\0'));
        // The hexadecimal form has two digits for each byte, after `\x`.
        let limit = if text.is_some() {
            MAX_PAYLOAD
        } else {
            (MAX_PAYLOAD - 2) / 2
        };
        if payload.len() > limit {
            return Err(Error::PayloadTooLarge { limit });
        }

        let payload = text.map_or_else(|| format!("\\x{}", const_hex::encode(payload)), str::to_owned);
        // A handle ignores a notification whose payload is its own origin. An empty second one wakes that handle too.
        let second = is_origin(&payload).then(String::new);
        Ok(Self {
            channel,
            payloads: [payload].into_iter().chain(second).collect(),
        })
    }

    /// The arguments of each `pg_notify` call: the channel and a payload.
    pub(crate) fn into_calls(self) -> Vec<[String; 2]> {
        let call = |payload| [self.channel.clone(), payload];
        self.payloads.into_iter().map(call).collect()
    }

    pub(crate) fn parameters(&self) -> [Parameter<'_>; 2] {
        [(&self.channel, Type::TEXT), (&self.payloads, Type::TEXT_ARRAY)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(payload: &[u8]) -> Option<usize> {
        match Notification::new("a".to_owned(), payload) {
            Err(Error::PayloadTooLarge { limit }) => Some(limit),
            other => {
                let sent = other.unwrap().payloads[0].len();
                assert!(sent <= MAX_PAYLOAD, "{sent}");
                None
            }
        }
    }

    #[test]
    fn cw_04_a_payload_that_does_not_fit_as_it_is_sent_is_refused() {
        assert_eq!(limit(&[b'a'; 7999]), None);
        assert_eq!(limit(&[b'a'; 8000]), Some(7999));
        // Bytes, not letters, count.
        assert_eq!(limit("é".repeat(4000).as_bytes()), Some(7999));
        assert_eq!(limit(&[0xff; 3998]), None);
        assert_eq!(limit(&[0xff; 3999]), Some(3998));
        assert_eq!(limit(&[0; 3999]), Some(3998));
    }
}
