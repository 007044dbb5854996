//! Writes the configuration file of `esker init`.
//!
//! A [`Recipe`] has the operator's choices. `before` is the configuration that the new file replaces, or the defaults.
//! Only a few of its keys are kept ([`is_kept`]).

use std::net::SocketAddr;

use esker_coord::Location;
use esker_nostr::{PublicKey, nip19::npub, text::printable_json};

use super::Purpose;
use crate::{
    commands::admin::reachable,
    config::{Config, ListedKey},
    location,
    public_url::PublicUrl,
};

/// The keys that a new file takes over from the one that it replaces.
const INHERITED_KEYS: [&str; 7] = [
    "store",
    "listen",
    "relay.name",
    "relay.description",
    "proxy.trusted",
    "proxy.header",
    "personal.lookup_relays",
];

/// True for the keys that a new file keeps: [`INHERITED_KEYS`], and those of `[tls]` and `[media]`, without which clients
/// would lose the relay or its files.
pub(super) fn is_kept(key: &str) -> bool {
    INHERITED_KEYS.contains(&key) || key.starts_with("tls.") || key.starts_with("media.")
}

/// The operator's choices.
pub(super) struct Recipe {
    pub(super) purpose: Purpose,
    pub(super) url: PublicUrl,
    pub(super) operator: PublicKey,
    /// The other allowed authors.
    pub(super) members: Vec<PublicKey>,
    pub(super) name: String,
    /// True if the relay gets its certificate over ACME. The operator has accepted the certificate authority's terms.
    pub(super) acme: bool,
    /// True if the operator has chosen `media.by_link = "all"`.
    pub(super) shares_files_by_link: bool,
    pub(super) is_interactive: bool,
}

impl Recipe {
    /// Returns `true` if the operator still has to decide whether anyone with a file's link may read it
    /// (`media.by_link`). The question arises for a relay with uploads that only members may read.
    pub(super) fn needs_by_link_choice(&self, before: &Config) -> bool {
        let has_files = before.media.enabled || self.turns_media_on(before);
        has_files && self.purpose.has_members() && !before.chosen().any(|key| key == "media.by_link")
    }

    /// Returns `true` if the new file turns on uploads, which it does for a relay with members on SQLite. An existing
    /// choice of `media.enabled` is kept.
    fn turns_media_on(&self, before: &Config) -> bool {
        let is_new = !before.chosen().any(|key| key == "media.enabled");
        self.purpose.has_members() && is_sqlite_file(&before.store) && is_new && cfg!(feature = "media")
    }

    /// The new lines of `[media]`.
    fn media_lines(&self, before: &Config) -> String {
        let mut lines = String::new();
        if self.turns_media_on(before) {
            lines += "# Members upload pictures and files (Blossom).\nenabled = true\n";
        }
        if self.needs_by_link_choice(before) {
            lines += "# Let anyone with the link read a file. Otherwise pictures show only in clients that sign in for them.\n";
            if !self.shares_files_by_link {
                lines += "# ";
            }
            lines += &assignment("by_link", "all");
        }
        lines
    }

    /// Returns the text of the new configuration file. `before` has the values that are kept, and `listen` applies only
    /// if `before` has chosen none.
    pub(super) fn to_toml(&self, before: &Config, store: &str, listen: SocketAddr) -> String {
        let mut text = format!(
            "# The configuration of this relay: {}.\n# `esker config --reference` describes every key.\n\n",
            self.purpose.summary()
        );
        text += &assignment("store", store);
        text += &if before.origins.listen.is_chosen() {
            assignment("listen", &before.listen)
        } else {
            assignment("listen", &listen.to_string())
        };

        text += "\n[relay]\n";
        text += &assignment("name", &self.name);
        text += &assignment("description", &before.relay.description);
        text += "# The public URL. Clients name it when they authenticate.\n";
        text += &assignment("url", &self.url.to_string());
        text += "# Your public key, which may always write, read and sign in at /admin.\n";
        text += &assignment("pubkey", &npub(self.operator));

        let has_tls = self.acme || self.keeps_tls(before);
        let has_proxy_keys =
            before.origins.proxy_trusted.is_chosen() || before.origins.proxy_header.is_chosen();
        // A relay without TLS of its own is behind a reverse proxy. An existing `[proxy]` is kept in any case.
        if !has_tls || has_proxy_keys {
            text += &proxy_section(before, listen);
        }
        text += &self.tls_section(before);
        text += &section(before, "media", &self.media_lines(before), &[]);

        if is_sqlite_file(store) {
            text += "\n[backup]\n# Keep three daily backups beside the store. Copy them to another machine too.\nenabled = true\n";
        }

        text + &self.policy_sections(before)
    }

    /// Returns `true` if the former `[tls]` is on, and suits the new URL.
    fn keeps_tls(&self, before: &Config) -> bool {
        let suits_url = if before.tls.acme {
            self.url.allows_acme()
        } else {
            self.url.is_encrypted
        };
        before.tls.is_on() && suits_url
    }

    /// ACME replaces any certificate files. Otherwise the former `[tls]` is copied, unless it is on and does not suit
    /// the URL.
    fn tls_section(&self, before: &Config) -> String {
        if self.acme {
            let acme = "# Get a certificate, and accept the terms of its authority.\nacme = true\n";
            section(before, "tls", acme, &["acme", "certificate_file", "key_file"])
        } else if self.keeps_tls(before) || !before.tls.is_on() {
            section(before, "tls", "", &[])
        } else {
            String::new()
        }
    }

    /// `[policy]`, and the further sections that the purpose needs.
    fn policy_sections(&self, before: &Config) -> String {
        let mut text = String::from("\n[policy]\n");
        if !self.members.is_empty() {
            text += "allowed_authors = [\n";
            text.extend(
                self.members
                    .iter()
                    .map(|key| format!("    \"{}\",\n", npub(*key))),
            );
            text += "]\n";
        }
        text += self.purpose.rules();
        // These rules end within `[personal]`, with the key about the owner's relay list.
        if self.purpose == Purpose::Personal {
            text +=
                "# Ask these relays for that list. Otherwise the relay waits until your client sends it.\n";
            let line = match &*before.personal.lookup_relays {
                [] => "# lookup_relays = [\"wss://relay.example.com\"]\n".to_owned(),
                urls => format!(
                    "lookup_relays = {}\n",
                    printable_json(&serde_json::json!(urls).to_string())
                ),
            };
            text += &line;
        }
        text
    }
}

fn proxy_section(before: &Config, listen: SocketAddr) -> String {
    let mut text = String::from(
        "\n[proxy]\n# Trust the reverse proxy at this address to report each client's IP address.\n",
    );
    text += &if before.origins.proxy_trusted.is_chosen() {
        assignment("trusted", &before.proxy.trusted.text)
    } else {
        // Assume a proxy on this machine.
        assignment("trusted", &reachable(listen).ip().to_string())
    };
    if before.origins.proxy_header.is_chosen() {
        text += &assignment("header", &before.proxy.header);
    }
    text
}

fn is_sqlite_file(store: &str) -> bool {
    matches!(location::parse(store), Ok(Location::Sqlite { .. }))
}

/// Writes a section: the new `lines`, and then the keys that were set before, except for those in `replaced`.
/// Returns an empty text if the section has no line.
fn section(before: &Config, name: &str, lines: &str, replaced: &[&str]) -> String {
    let mut text = lines.to_owned();
    for ListedKey { key, value, origin } in before.listed() {
        if let Some(key) = key
            .strip_prefix(&format!("{name}."))
            .filter(|key| origin.is_some() && !replaced.contains(key))
        {
            text.extend([key, " = ", &value, "\n"]);
        }
    }
    if text.is_empty() {
        text
    } else {
        format!("\n[{name}]\n{text}")
    }
}

/// One line that sets a key within its section. The escapes of JSON are also those of TOML.
fn assignment(name: &str, value: &str) -> String {
    let value = serde_json::Value::from(value).to_string();
    format!("{name} = {}\n", printable_json(&value))
}
