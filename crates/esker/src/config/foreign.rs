//! Translates the configurations of strfry, its router and nostr-rs-relay, for `esker import-config` (RELAY-49).
//!
//! A file is parsed into a flat list of [`Entry`]s, and the other relay's defaults are added for the settings that it
//! leaves out. The tables in [`mappings`] say what each entry becomes.
//!
//! strfry's *router* is its tool that copies events between relays. A file that seems to belong to a third relay,
//! such as rnostr or a fork, is translated as far as its names are known. Further methods of `Translator` are in
//! `behaviour.rs` and `router.rs`.
//!
//! A *setting* is a name in the other relay's file, and a *key* is a name in Esker's configuration. A key is *chosen*
//! once the translation has set it. Its *origin* says where its value came from.
//!
//! # Invariants
//!
//! - The result is a valid configuration, and no more open than the original, apart from the listed differences.
//! - Every value that the result does not keep is listed as a *difference*.
//! - If a setting is unknown and may restrict access, only allowed authors may write and read.

mod behaviour;
mod mappings;
mod router;
mod strfry;
#[cfg(test)]
mod tests;

use std::path::Path;

use esker_nostr::kind;
use esker_support::text::elide;
use serde_json::Value as Json;
use toml::de::{DeTable, DeValue};

use self::mappings::{ForeignRelay, Mapping, NOSTR_RS_RELAY, STRFRY};
use super::{Config, Origin, Problems, Values, checks, file::line_at, keys::Kind, spelling::to_json};

/// The time that a client has to answer a ping, in milliseconds: the gap between Esker's default ping interval and
/// its default idle timeout.
const PONG_MS: u64 = 70_000;

const PRIVATE_KINDS_KEY: &str = "events.private_kinds";

/// One value of a foreign configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Entry {
    /// The name with its sections, as in `relay.info.name`.
    name: String,
    value: Json,
    /// The line in the file, or 0 for a default that the file leaves out.
    line: usize,
}

impl Entry {
    /// The value as on a command line: a string has no quotes, and a list is joined by commas.
    fn text(&self) -> String {
        let plain = |value: &Json| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        match &self.value {
            Json::Array(values) => values.iter().map(plain).collect::<Vec<_>>().join(","),
            other => plain(other),
        }
    }

    /// Returns `true` if an unknown setting, such as that of a fork, may restrict access. It judges by the name.
    fn may_restrict(&self) -> bool {
        let name = self.name.to_lowercase().replace(['_', '-'], "");
        let has = |words: &[&str]| words.iter().any(|word| name.contains(word));
        // These sections of nostr-rs-relay have their own switch, or are not about access.
        if has(&["verifiedusers.", "grpc.", "paytorelay.", "retention."]) {
            return false;
        }

        let is_allow_list = has(&["whitelist", "allowlist", "allowed"]);
        if self.is_off() {
            // An empty list of who is allowed restricts too.
            return is_allow_list && self.value.is_array();
        }
        is_allow_list
            || has(&[
                "auth.",
                "authorization.",
                "blacklist",
                "denylist",
                "plugin",
                "restrict",
            ])
    }

    /// Returns `true` if it turns nothing on.
    fn is_off(&self) -> bool {
        matches!(
            &*self.text().to_lowercase(),
            "" | "false" | "0" | "disabled" | "passive"
        )
    }
}

/// A translated configuration.
#[derive(Debug)]
pub(crate) struct Translation {
    /// The configuration with all values that have an equivalent.
    pub(crate) config: Config,
    /// The values that it changes or leaves out, with the reason.
    pub(crate) differences: Vec<String>,
}

/// A translation in progress.
struct Translator<'p> {
    path: &'p Path,
    /// The tables of the relay to which the file belongs.
    relay: &'static ForeignRelay,
    /// Esker's configuration so far.
    values: Values,
    /// The messages for the user about what the result does not keep.
    differences: Problems,
    /// The names of the values that mean nothing to Esker.
    unneeded: Vec<String>,
}

/// Translates the text of a configuration file. It fails for a text that neither relay could read.
pub(crate) fn translate(text: &str, path: &Path) -> Result<Translation, String> {
    let unreadable = |line, why: &str| {
        format!(
            "{}:{line}: this is not a strfry or nostr-rs-relay configuration ({why})",
            path.display()
        )
    };
    let parsed = DeTable::parse(text);
    let is_toml = parsed.is_ok();
    let mut entries = match parsed {
        Ok(table) => of_toml(text, "", table.get_ref()),
        // A line that starts with `[` is a TOML heading, so the file is broken TOML and not in strfry's syntax.
        Err(error) if text.lines().any(|line| line.starts_with('[')) => {
            return Err(unreadable(
                line_at(text, error.span().map_or(0, |span| span.start)),
                error.message(),
            ));
        }
        Err(_) => strfry::parse(text).map_err(|(line, why)| unreadable(line, why))?,
    };

    // The file belongs to the relay that knows more of its settings.
    let is_router = entries.iter().any(|entry| entry.name.starts_with("streams."));
    let known = |relay: &&ForeignRelay| {
        entries
            .iter()
            .filter(|entry| relay.mapping_of(&entry.name).is_some())
            .count()
    };
    let relay = [&NOSTR_RS_RELAY, &STRFRY]
        .into_iter()
        .max_by_key(known)
        .filter(|relay| is_router || known(relay) > 0);
    let relay = relay.ok_or_else(|| unreadable(1, "it has none of their settings"))?;

    let mut translator = Translator {
        path,
        relay,
        values: Values::defaults(),
        differences: Problems::default(),
        unneeded: Vec::new(),
    };
    if is_router {
        translator.translate_router(&entries);
    } else {
        translator.translate_relay(&mut entries, is_toml);
    }

    let Translator {
        values,
        differences: Problems(mut differences),
        unneeded,
        ..
    } = translator;
    if !unneeded.is_empty() {
        differences.push(format!(
            "{}: these have no effect, or Esker needs no such setting: {}",
            path.display(),
            unneeded.join(", ")
        ));
    }
    Ok(Translation {
        config: Config::new(values),
        differences,
    })
}

/// Returns an entry that suggests that the file belongs to a third relay, which only shares some names with `relay`
/// (RELAY-153). Returns `None` if the file seems to be that of `relay` itself.
fn evidence_of_unknown_relay<'e>(
    relay: &ForeignRelay,
    entries: &'e [Entry],
    is_toml: bool,
) -> Option<&'e Entry> {
    // A file can be doubtful even if `relay` knows all its settings.
    let is_doubtful = if relay.name == STRFRY.name {
        // strfry's sections are not valid TOML, so a TOML file with sections is not strfry's.
        is_toml && entries.iter().any(|entry| entry.name.contains('.'))
    } else {
        // A file with only this setting may be rnostr's, whose default address differs.
        entries.iter().all(|entry| entry.name == "network.port")
    };
    // The evidence is a setting that `relay` lacks, or else the first entry of a doubtful file.
    let foreign = entries.iter().find(|entry| !relay.has(&entry.name));
    foreign.or(entries.first().filter(|_| is_doubtful))
}

impl Translator<'_> {
    /// Translates the file of a relay, as opposed to that of strfry's router.
    fn translate_relay(&mut self, entries: &mut Vec<Entry>, is_toml: bool) {
        let evidence = evidence_of_unknown_relay(self.relay, entries, is_toml).cloned();
        if let Some(evidence) = &evidence {
            self.close_to_strangers(evidence);
        }

        self.add_defaults(entries, evidence.is_some());
        self.translate_entries(entries);
        // Imitate the other relay's built-in behaviour, but only if that relay is identified.
        if evidence.is_none() {
            self.keep_behaviour(entries);
        }
        // List the differences that follow from `relay.url`, or from its absence.
        self.check_url();
    }

    /// Adds the other relay's defaults for the settings that the file leaves out. For an unknown relay, the default
    /// address is 127.0.0.1.
    fn add_defaults(&self, entries: &mut Vec<Entry>, is_unknown_relay: bool) {
        // `dependent` names the settings for the address, the port and the operator's key.
        let [address_setting, ..] = self.relay.dependent;
        for &(name, value) in self.relay.defaults {
            if entries.iter().any(|entry| entry.name == name) {
                continue;
            }

            let value = if is_unknown_relay && name == address_setting {
                "127.0.0.1"
            } else {
                value
            };
            let default = Entry {
                name: name.to_owned(),
                value: value.parse().unwrap_or_else(|_| value.into()),
                line: 0,
            };
            entries.insert(0, default);
        }
    }

    /// Lets only allowed authors write and read, because an unknown relay may restrict access in any way.
    fn close_to_strangers(&mut self, evidence: &Entry) {
        self.set(evidence, "policy.writers", "allowed");
        self.set(evidence, "policy.readers", "allowed");
        self.list_difference(
            evidence,
            "suggests a relay other than strfry and nostr-rs-relay, so only allowed authors may write and read, and the \
             default address is 127.0.0.1; review `listen`, `policy.writers` and `policy.readers`",
        );
    }

    /// Translates each entry, and then the values that depend on several.
    fn translate_entries(&mut self, entries: &[Entry]) {
        let find = |name: &str| entries.iter().rfind(|entry| entry.name == name);
        for entry in entries {
            // An `optional` section has no effect unless its setting `enabled` is on. A `Dependent` entry is translated
            // after this loop.
            let mut sections = self
                .relay
                .optional
                .iter()
                .filter(|section| entry.name.starts_with(**section));
            if sections.any(|section| find(&format!("{section}enabled")).is_none_or(Entry::is_off)) {
                self.unneeded.extend((entry.line > 0).then(|| entry.name.clone()));
            } else if self.relay.mapping_of(&entry.name) != Some(Mapping::Dependent) {
                self.translate_entry(entry);
            }
        }

        // The `Dependent` settings: the address, the port, and the public key of the relay's contact.
        let [host, port, contact] = self.relay.dependent.map(find);
        if let Some((host, port)) = host.zip(port) {
            // Join the address and the port into `listen`. An IPv6 address needs brackets.
            let name = host.text();
            let name = if name.contains(':') && !name.starts_with('[') {
                format!("[{name}]")
            } else {
                name
            };
            if host.line == 0 && name == "0.0.0.0" {
                self.list_difference(
                    host,
                    "lets other machines connect; behind a proxy, use 127.0.0.1 in `listen`",
                );
            }
            self.set(
                if host.line > 0 { host } else { port },
                "listen",
                &format!("{name}:{}", port.text()),
            );
        }

        if let Some(contact) = contact.filter(|contact| !matches!(&*contact.text(), "" | "unset")) {
            self.translate_contact(contact);
        }

        // Esker refuses lists in which every allowed kind is denied. Denying all kinds has the same effect.
        let allowed = self.values.kinds("policy.allowed_kinds");
        let denied = self.values.kinds("policy.denied_kinds");
        if super::conflicts::is_covered(&allowed, denied) {
            let origin = self.values.setting("policy.denied_kinds").origin.clone();
            for (key, value) in [("policy.allowed_kinds", ""), ("policy.denied_kinds", "0-65535")] {
                self.values
                    .set_text(key, value, origin.clone(), &mut self.differences);
            }
        }

        // Even with restricted writers, Esker accepts gift wraps (private messages, NIP-59) to an allowed author.
        if self.values.is_chosen("policy.allowed_authors") || self.values.is_chosen("policy.writers") {
            self.differences.0.push(format!(
                "{}: strangers may send gift wraps to allowed authors; to refuse them, add 1059 and 21059 \
                 to `policy.denied_kinds`",
                self.path.display()
            ));
        }

        // An event cannot be larger than the message that carries it.
        let event = "limits.event_bytes";
        let message = "limits.message_bytes";
        if self.values.is_chosen(message) && self.values.integer(event) > self.values.integer(message) {
            let origin = self.values.setting(message).origin.clone();
            self.values.set_text(
                event,
                &self.values.integer(message).to_string(),
                origin,
                &mut self.differences,
            );
        }
    }

    /// Translates one entry by its mapping, and lists the remarks about it.
    fn translate_entry(&mut self, entry: &Entry) {
        let text = entry.text();
        match self.relay.mapping_of(&entry.name) {
            // An empty allow list admits nothing in the other relay, but everything in Esker. So `closing`, a key and
            // its value, restricts access instead.
            Some(Mapping::Allowed(key, closing)) if entry.value.is_array() || !text.trim().is_empty() => {
                if self.set_list(entry, key) == 0 {
                    self.set(entry, closing.0, closing.1);
                    self.list_difference(
                        entry,
                        &format!("allows nothing, so `{}` is set to \"{}\"", closing.0, closing.1),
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
            // A setting without a value needs no translation.
            _ if matches!(&*text, "" | "unset") => {}
            Some(Mapping::Key(key)) => self.set(entry, key, &text),
            Some(Mapping::Limit(key, factor)) => self.set_limit(entry, key, factor),
            // The other relay takes 0 in an `OptionalLimit` as no limit.
            Some(Mapping::OptionalLimit(key, factor)) if !entry.is_off() => {
                self.set_limit(entry, key, factor);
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
            // `off` and `on` are the key's values for the two states. `None` leaves the key unchanged.
            Some(Mapping::Switch(key, off, on)) => {
                if let Some(value) = if entry.is_off() { off } else { on } {
                    self.set(entry, key, value);
                }
            }
            Some(Mapping::WriteRestriction) if !entry.is_off() => {
                self.set(entry, "policy.writers", "allowed");
                self.list_difference(entry, "has no equivalent, so only allowed authors may write; see `esker allow` and `policy.plugin`");
            }
            // Esker needs no such setting, or the restriction is off.
            Some(Mapping::Nothing | Mapping::WriteRestriction) => self.unneeded.push(entry.name.clone()),
            // These set no key. A `Remark` only has a message, which is listed below.
            Some(Mapping::Remark | Mapping::Allowed(..) | Mapping::List(_) | Mapping::Dependent) => {}
            // rnostr's name for the address.
            None if entry.name == "network.host" => {
                self.list_difference(entry, "is not carried over; Esker's address is in `listen`");
            }
            None => self.list_difference(entry, "has no equivalent"),
        }

        // If this entry decides which kinds are private, warn of the private messages that it leaves public.
        if matches!(
            self.relay.mapping_of(&entry.name),
            Some(Mapping::List(PRIVATE_KINDS_KEY) | Mapping::Switch(PRIVATE_KINDS_KEY, ..))
        ) {
            self.list_public_messages(entry);
        }

        // A remark applies always (`None`), only if the setting is on (`Some(true)`), or only if it is off.
        let remarks = self
            .relay
            .remarks
            .iter()
            .filter(|(name, when, _)| *name == entry.name && when.is_none_or(|on| on != entry.is_off()));
        remarks.for_each(|(.., remark)| self.list_difference(entry, remark));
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

    /// Translates the contact's public key. The other relays only publish it, but in Esker it is an operator and may
    /// write. So it is left out if writing is restricted, and the contact is not among the allowed authors.
    fn translate_contact(&mut self, entry: &Entry) {
        let allowed = self.values.authors("policy.allowed_authors");
        let is_closed = !allowed.is_empty() || self.values.is_chosen("policy.writers");
        if is_closed
            && checks::parse_authors(&entry.text())
                .is_ok_and(|keys| !keys.iter().all(|key| allowed.contains(key)))
        {
            self.list_difference(entry, "is left out, because `relay.pubkey` is an operator and could write; set it if that is wanted");
        } else {
            self.set(entry, "relay.pubkey", &entry.text());
            self.list_difference(entry, "becomes an operator, who can sign in to the console");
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

    /// Sets a limit to the nearest value that its key accepts. `factor` converts the unit, in thousandths: 1,000 keeps
    /// the number, and 1 turns microseconds into milliseconds.
    fn set_limit(&mut self, entry: &Entry, key: &str, factor: i64) {
        let kind = self.values.find(key).map(|(_, found)| found.kind);
        let (Ok(number), Some(Kind::Integer(least, most))) = (entry.text().parse::<i64>(), kind) else {
            return self.list_difference(entry, "is not a whole number, and is left out");
        };

        let wanted = number.saturating_mul(factor) / 1_000;
        // In `[policy]`, 0 means no limit, so the lower bound there is at least 1.
        let mut limit = wanted.clamp(least.max(key.starts_with("policy.").into()), most);
        if limit != wanted {
            self.list_difference(entry, &format!("is out of range, so `{key}` is set to {limit}"));
        }

        if key == "limits.ping_interval_ms" {
            // The idle timeout must stay longer than the interval between pings.
            limit = limit.min(most - PONG_MS.cast_signed());
            let idle = limit.cast_unsigned() + PONG_MS;
            if idle > self.values.integer("limits.idle_timeout_ms") {
                self.set(entry, "limits.idle_timeout_ms", &idle.to_string());
            }
        } else if self.values.is_chosen(key) && self.values.integer(key) <= limit.cast_unsigned() {
            // Two values lead to this key, and the stricter one counts.
            return;
        }

        self.set(entry, key, &limit.to_string());
    }

    /// Sets one of Esker's keys, with the entry as its origin. A refused value is listed as a difference.
    fn set(&mut self, entry: &Entry, key: &str, value: &str) {
        let origin = self.origin(entry);
        self.values.set_text(key, value, origin, &mut self.differences);
    }

    /// Lists a difference. `how` completes a sentence that begins with the entry.
    fn list_difference(&mut self, entry: &Entry, how: &str) {
        let is_secret = entry.name.contains("secret") || entry.name.contains("connection");
        let value = if is_secret {
            "…".to_owned()
        } else {
            entry.value.to_string()
        };
        // Keep the first 80 characters of a longer value, and none of its end.
        let shown = elide(&value, 80, 80, 0);
        self.differences.0.push(format!(
            "{}: `{} = {shown}` {how}",
            self.origin(entry),
            entry.name
        ));
    }

    fn origin(&self, entry: &Entry) -> Origin {
        match entry.line {
            0 => Origin::Foreign(self.relay.name),
            line => Origin::File(self.path.to_owned(), line),
        }
    }
}

/// Flattens a TOML table into entries, in the order of the file. `section` is the prefix of their names.
fn of_toml(text: &str, section: &str, table: &DeTable<'_>) -> Vec<Entry> {
    let mut found = Vec::new();
    for (key, value) in table {
        let name = format!("{section}{}", key.get_ref());
        if let DeValue::Table(table) = value.get_ref() {
            found.extend(of_toml(text, &format!("{name}."), table));
        } else {
            let value = to_json(value.get_ref()).unwrap_or_else(|_| text[value.span()].into());
            found.push(Entry {
                name,
                value,
                line: line_at(text, key.span().start),
            });
        }
    }
    found.sort_by_key(|entry| entry.line);
    found
}
