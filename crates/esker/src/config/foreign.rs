//! Translates the configurations of strfry, its router and nostr-rs-relay, for `esker import-config` (RELAY-49).
//! The *router* is strfry's tool that copies events between relays. Its streams become mirrors (`router.rs`).
//!
//! A file is parsed into a flat list of [`Entry`]s, and the other relay's defaults are added for
//! the settings that it leaves out. The tables in [`mappings`] say what each entry becomes, and
//! `settings.rs` applies them. A file that seems to belong to a third relay, such as rnostr or a
//! fork, is translated as far as its names are known.
//!
//! A *setting* is a name in the other relay's file, and a *key* is a name in Esker's configuration.
//!
//! # Invariants
//!
//! - The result is a valid configuration, and no more open than the original, apart from the listed
//!   differences.
//! - Every value that the result does not keep is listed as a *difference*: a message for the user.
//! - If a setting is unknown and may restrict access, only allowed authors may write and read.

mod behaviour;
mod entry;
mod mappings;
mod router;
mod settings;
mod strfry;
#[cfg(test)]
mod tests;

use std::path::Path;

use esker_support::text::elide;
use toml::de::DeTable;

use self::{
    entry::{Entry, of_toml},
    mappings::{ForeignRelay, Mapping, NOSTR_RS_RELAY, STRFRY, SettingDefault},
};
use super::{Config, Origin, Problems, Values, checks, file::line_at};

/// A difference quotes only this much of a value.
const SHOWN_CHARACTERS: usize = 80;

const PRIVATE_KINDS_KEY: &str = "events.private_kinds";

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
    relay: &'static ForeignRelay,
    values: Values,
    /// [`Values`] adds each value that it refuses to the same list.
    differences: Problems,
    /// They are listed together, as the last difference.
    unneeded_settings: Vec<String>,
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

    let is_router = entries.iter().any(|entry| entry.name.starts_with("streams."));
    let relay = likeliest_relay(&entries);
    if !is_router && relay.count_mapped(&entries) == 0 {
        return Err(unreadable(1, "it has none of their settings"));
    }

    let mut translator = Translator {
        path,
        relay,
        values: Values::defaults(),
        differences: Problems::default(),
        unneeded_settings: Vec::new(),
    };
    if is_router {
        translator.translate_router(&entries);
    } else {
        translator.translate_relay(&mut entries, is_toml);
    }

    Ok(translator.finish())
}

/// The relay that knows more of the file's settings. A tie goes to strfry.
fn likeliest_relay(entries: &[Entry]) -> &'static ForeignRelay {
    if NOSTR_RS_RELAY.count_mapped(entries) > STRFRY.count_mapped(entries) {
        &NOSTR_RS_RELAY
    } else {
        &STRFRY
    }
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
    let unknown = entries.iter().find(|entry| !relay.knows(&entry.name));
    unknown.or(entries.first().filter(|_| is_doubtful))
}

impl Translator<'_> {
    fn finish(mut self) -> Translation {
        if !self.unneeded_settings.is_empty() {
            let names = self.unneeded_settings.join(", ");
            self.list_file_difference(&format!(
                "these have no effect, or Esker needs no such setting: {names}"
            ));
        }
        Translation {
            config: Config::new(self.values),
            differences: self.differences.0,
        }
    }

    /// Translates the file of a relay, as opposed to that of strfry's router.
    fn translate_relay(&mut self, entries: &mut Vec<Entry>, is_toml: bool) {
        let evidence = evidence_of_unknown_relay(self.relay, entries, is_toml).cloned();
        if let Some(evidence) = &evidence {
            self.close_to_strangers(evidence);
        }

        self.add_defaults(entries, evidence.is_some());
        self.translate_entries(entries);
        // An unknown relay's behaviour cannot be imitated.
        if evidence.is_none() {
            self.keep_behaviour(entries);
        }
        self.list_url_differences();
    }

    /// Adds the other relay's defaults for the settings that the file leaves out. For an unknown relay, the default
    /// address is 127.0.0.1.
    fn add_defaults(&self, entries: &mut Vec<Entry>, is_unknown_relay: bool) {
        let address_setting = self.relay.address_setting;
        for &SettingDefault { setting, value } in self.relay.defaults {
            if entries.iter().any(|entry| entry.name == setting) {
                continue;
            }

            let value = if is_unknown_relay && setting == address_setting {
                "127.0.0.1"
            } else {
                value
            };
            let default = Entry {
                name: setting.to_owned(),
                value: value.parse().unwrap_or_else(|_| value.into()),
                line: None,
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
        let is_disabled = |section: &str| find(&format!("{section}enabled")).is_none_or(Entry::is_off);
        for entry in entries {
            let mut sections = self.relay.sections_needing_enabled.iter();
            let has_no_effect =
                sections.any(|section| entry.name.starts_with(*section) && is_disabled(section));
            if has_no_effect {
                self.unneeded_settings
                    .extend(entry.is_in_file().then(|| entry.name.clone()));
            } else if self.relay.mapping_of(&entry.name) != Some(Mapping::Dependent) {
                self.translate_entry(entry);
            }
        }

        // These are the `Dependent` entries.
        if let Some(host) = find(self.relay.address_setting)
            && let Some(port) = find(self.relay.port_setting)
        {
            self.translate_address(host, port);
        }
        if let Some(contact) = find(self.relay.contact_setting)
            && !matches!(&*contact.text(), "" | "unset")
        {
            self.translate_contact(contact);
        }
        self.reconcile_keys();
    }

    /// Joins the address and the port into `listen`.
    fn translate_address(&mut self, host: &Entry, port: &Entry) {
        // An IPv6 address needs brackets.
        let name = host.text();
        let name = if name.contains(':') && !name.starts_with('[') {
            format!("[{name}]")
        } else {
            name
        };
        if !host.is_in_file() && name == "0.0.0.0" {
            self.list_difference(
                host,
                "lets other machines connect; behind a proxy, use 127.0.0.1 in `listen`",
            );
        }
        let source_entry = if host.is_in_file() { host } else { port };
        self.set(source_entry, "listen", &format!("{name}:{}", port.text()));
    }

    /// Corrects or reports what follows from several keys together.
    fn reconcile_keys(&mut self) {
        // Esker refuses lists in which every allowed kind is denied. Denying all kinds has the same effect.
        let allowed = self.values.kinds("policy.allowed_kinds");
        let denied = self.values.kinds("policy.denied_kinds");
        if super::conflicts::are_all_denied(&allowed, denied) {
            let origin = self.values.setting("policy.denied_kinds").origin.clone();
            for (key, value) in [("policy.allowed_kinds", ""), ("policy.denied_kinds", "0-65535")] {
                self.values
                    .set_text(key, value, origin.clone(), &mut self.differences);
            }
        }

        // Even with restricted writers, Esker accepts gift wraps (private messages, NIP-59) to an allowed author.
        if self.values.is_chosen("policy.allowed_authors") || self.values.is_chosen("policy.writers") {
            self.list_file_difference(
                "strangers may send gift wraps to allowed authors; to refuse them, add 1059 and 21059 to \
                 `policy.denied_kinds`",
            );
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

    /// Sets one of Esker's keys, with the entry as its origin. A refused value is listed as a difference.
    fn set(&mut self, entry: &Entry, key: &str, value: &str) {
        let origin = self.origin(entry);
        self.values.set_text(key, value, origin, &mut self.differences);
    }

    /// Lists a difference that concerns no single entry.
    fn list_file_difference(&mut self, difference: &str) {
        let line = format!("{}: {difference}", self.path.display());
        self.differences.0.push(line);
    }

    /// Lists a difference. `how` completes a sentence that begins with the entry.
    fn list_difference(&mut self, entry: &Entry, how: &str) {
        let is_secret = entry.name.contains("secret") || entry.name.contains("connection");
        let value = if is_secret {
            "…".to_owned()
        } else {
            entry.value.to_string()
        };
        let shown = elide(&value, SHOWN_CHARACTERS, SHOWN_CHARACTERS, 0);
        self.differences.0.push(format!(
            "{}: `{} = {shown}` {how}",
            self.origin(entry),
            entry.name
        ));
    }

    fn origin(&self, entry: &Entry) -> Origin {
        match entry.line {
            Some(line) => Origin::File(self.path.to_owned(), line),
            None => Origin::Foreign(self.relay.name),
        }
    }
}
