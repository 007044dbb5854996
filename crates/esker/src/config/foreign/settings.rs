//! Translates one setting of the other relay by its [`Mapping`].

use esker_nostr::kind;

use super::{
    Entry, PRIVATE_KINDS_KEY, Translator,
    mappings::{KeyAssignment, Mapping, UnitConversion},
};
use crate::config::{checks, keys::Kind};

/// The gap between Esker's default ping interval and its default idle timeout.
const PONG_TIMEOUT_MS: u64 = 70_000;

impl Translator<'_> {
    /// Translates one entry by its mapping, and lists the remarks about it.
    pub(super) fn translate_entry(&mut self, entry: &Entry) {
        let text = entry.text();
        match self.relay.mapping_of(&entry.name) {
            // An empty allow list admits nothing in the other relay, but everything in Esker.
            Some(Mapping::AllowList { key, if_empty })
                if entry.value.is_array() || !text.trim().is_empty() =>
            {
                if self.set_list(entry, key) == 0 {
                    let KeyAssignment {
                        key: closing_key,
                        value: closing_value,
                    } = if_empty;
                    self.set(entry, closing_key, closing_value);
                    self.list_difference(
                        entry,
                        &format!("allows nothing, so `{closing_key}` is set to \"{closing_value}\""),
                    );
                }
            }
            // Do not overwrite `0-65535`, with which an empty list of allowed kinds has denied all kinds.
            Some(Mapping::List(key)) if self.values.text(key) != "0-65535" => drop(self.set_list(entry, key)),
            None if entry.may_restrict() => {
                self.set(entry, "policy.writers", "allowed");
                self.set(entry, "policy.readers", "allowed");
                self.list_difference(
                    entry,
                    "is unknown and may restrict access, so only allowed authors may write and read; see \
                     `policy.writers` and `policy.readers`",
                );
            }
            _ if matches!(&*text, "" | "unset") => {}
            Some(Mapping::Key(key)) => self.set(entry, key, &text),
            Some(Mapping::Limit(key, conversion)) => self.set_limit(entry, key, conversion),
            Some(Mapping::OptionalLimit(key, conversion)) if !entry.is_off() => {
                self.set_limit(entry, key, conversion);
            }
            Some(Mapping::OptionalLimit(key, _)) => self.list_difference(
                entry,
                &format!("means no limit; Esker's default for `{key}` applies"),
            ),
            Some(Mapping::ProxyHeader) => {
                self.set(entry, "proxy.header", &text);
                self.set(entry, "proxy.trusted", "127.0.0.0/8 ::1");
                self.list_difference(
                    entry,
                    "is believed only from this machine; add other proxies to `proxy.trusted`",
                );
            }
            Some(Mapping::Switch { key, if_off, if_on }) => {
                if let Some(value) = if entry.is_off() { if_off } else { if_on } {
                    self.set(entry, key, value);
                }
            }
            Some(Mapping::WriteRestriction) if !entry.is_off() => {
                self.set(entry, "policy.writers", "allowed");
                self.list_difference(entry, "has no equivalent, so only allowed authors may write; see `esker allow` and `policy.plugin`");
            }
            Some(Mapping::Unneeded | Mapping::WriteRestriction) => {
                self.unneeded_settings.push(entry.name.clone());
            }
            // A `Remark` only has a message, which is listed below.
            Some(Mapping::Remark | Mapping::AllowList { .. } | Mapping::List(_) | Mapping::Dependent) => {}
            // rnostr's name for the address.
            None if entry.name == "network.host" => {
                self.list_difference(entry, "is not carried over; Esker's address is in `listen`");
            }
            None => self.list_difference(entry, "has no equivalent"),
        }

        if matches!(
            self.relay.mapping_of(&entry.name),
            Some(
                Mapping::List(PRIVATE_KINDS_KEY)
                    | Mapping::Switch {
                        key: PRIVATE_KINDS_KEY,
                        ..
                    }
            )
        ) {
            self.list_public_messages(entry);
        }

        let relay = self.relay;
        for remark in relay.remarks.iter().filter(|remark| remark.applies_to(entry)) {
            self.list_difference(entry, remark.difference);
        }
    }

    /// Lists each kind of private message that the result serves to everybody, as the other relay did.
    fn list_public_messages(&mut self, entry: &Entry) {
        let guarded = self.values.kinds(PRIVATE_KINDS_KEY);
        for kind in [kind::DIRECT_MESSAGE, kind::GIFT_WRAP] {
            if !guarded.contains(&kind) {
                let how =
                    format!("lets any reader fetch messages of kind {kind}; add it to `{PRIVATE_KINDS_KEY}`");
                self.list_difference(entry, &how);
            }
        }
    }

    /// Sets the list `key` to the valid items of the entry's value, and returns their number.
    fn set_list(&mut self, entry: &Entry, key: &str) -> usize {
        let text = entry.text();
        // An item is a public key in a list of authors, and otherwise a kind. The other relays compare public keys as
        // text, so any spelling but lowercase hexadecimal had no effect.
        let is_valid = |value: &&str| match value.parse::<u16>() {
            _ if key.ends_with("authors") => {
                value.len() == 64
                    && value
                        .bytes()
                        .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
            }
            kind => kind.is_ok(),
        };
        let (valid, invalid): (Vec<_>, Vec<_>) = checks::entries(&text).partition(is_valid);

        if !invalid.is_empty() {
            self.list_difference(
                entry,
                &format!(
                    "has entries that no event can have, which are left out: {}",
                    invalid.join(", ")
                ),
            );
        }
        self.set(entry, key, &valid.join(", "));
        valid.len()
    }

    /// Sets a limit to the nearest value that its key accepts.
    fn set_limit(&mut self, entry: &Entry, key: &str, conversion: UnitConversion) {
        let kind = self.values.find(key).map(|(_, found)| found.kind);
        let (Ok(number), Some(Kind::Integer(least, most))) = (entry.text().parse::<i64>(), kind) else {
            return self.list_difference(entry, "is not a whole number, and is left out");
        };

        let wanted = conversion.apply(number);
        // In `[policy]`, 0 means no limit, so the lower bound there is at least 1.
        let mut limit = wanted.clamp(least.max(key.starts_with("policy.").into()), most);
        if limit != wanted {
            self.list_difference(entry, &format!("is out of range, so `{key}` is set to {limit}"));
        }

        if key == "limits.ping_interval_ms" {
            // The idle timeout must stay longer than the interval between pings.
            limit = limit.min(most - PONG_TIMEOUT_MS.cast_signed());
            let idle = limit.cast_unsigned() + PONG_TIMEOUT_MS;
            if idle > self.values.integer("limits.idle_timeout_ms") {
                self.set(entry, "limits.idle_timeout_ms", &idle.to_string());
            }
        } else if self.values.is_chosen(key) && self.values.integer(key) <= limit.cast_unsigned() {
            // Two values lead to this key, and the stricter one counts.
            return;
        }

        self.set(entry, key, &limit.to_string());
    }
}
