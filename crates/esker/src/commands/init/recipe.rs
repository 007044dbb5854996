//! The purposes of a relay, and the configuration for each. `docs/relay/recipes.md` shows the same.
//!
//! `esker init` collects the operator's choices in a [`Recipe`], and writes a configuration file
//! from it.

use std::net::SocketAddr;

use esker_coord::Location;
use esker_nostr::{PublicKey, nip19::npub, text::printable_json};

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

/// The purpose of a relay.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Purpose {
    Public,
    Personal,
    Family,
    Inbox,
    Community,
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

impl Purpose {
    pub(super) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    pub(super) fn summary(self) -> &'static str {
        match self {
            Self::Public => "anyone reads and writes, within rate limits",
            Self::Personal => "your outbox, inbox and archive; your network replies",
            Self::Family => "only you and the people you name read and write",
            Self::Inbox => "your outbox and inbox; anyone replies",
            Self::Community => "members join by invite, and talk in rooms",
        }
    }

    /// True if only members may read such a relay.
    pub(super) fn has_members(self) -> bool {
        matches!(self, Self::Family | Self::Community)
    }

    /// The rest of the section `[policy]`, and the sections after it.
    fn rules(self) -> &'static str {
        match self {
            Self::Public => {
                r#"# Anyone may write, within these limits.
events_per_minute_per_ip = 300
events_per_minute_per_author = 120
# Give remote signers (NIP-46) and wallets (NIP-47) a higher limit of their own.
signers_and_wallets = true

[events]
# Remove the oldest events above this size. By default, all are kept.
# kept_bytes = "20GB"
"#
            }
            Self::Personal => {
                r#"# You write, and others may write events that tag you. Only you can read your private messages.
writers = "allowed"
accept_replies = true
# Raise the limits on what others may send: per IP address, and all together.
stranger_events_per_minute = 60
stranger_daily_bytes = "100MB"
# Carry the messages of anyone's remote signer (NIP-46) and wallet (NIP-47).
# signers_and_wallets = true

[personal]
# Accept replies only from your follows, and from keys that `min_followers` of them follow.
trust_network = true
# min_followers = 3
# Mirror your events and your mentions from the relays in your relay list.
fetch_history = true
"#
            }
            Self::Family => {
                r#"# Only you and the allowed authors may write and read. Add one with `esker allow npub1…`.
# Anyone may send one of you a private message (a gift wrap).
writers = "allowed"
readers = "allowed"
# Carry the messages of anyone's remote signer (NIP-46) and wallet (NIP-47).
# signers_and_wallets = true
# Also accept strangers' replies, reactions and zaps that tag one of you.
# accept_replies = true
"#
            }
            Self::Inbox => {
                r#"# You write, and strangers may write only events that tag you. Only you can read the gift wraps for you.
writers = "allowed"
accept_replies = true
events_per_minute_per_ip = 120
# Raise the limits on what strangers may send: per IP address, and all together.
stranger_events_per_minute = 60
stranger_daily_bytes = "100MB"
# Carry the messages of anyone's remote signer (NIP-46) and wallet (NIP-47).
# signers_and_wallets = true
# Hide the replies and reactions too.
# readers = "allowed"
"#
            }
            Self::Community => {
                r#"# Only members may write and read. Set `readers = "all"` to let anyone read.
writers = "allowed"
readers = "allowed"
# Raise the limit on what all strangers together may send.
stranger_daily_bytes = "100MB"
# Carry the messages of anyone's remote signer (NIP-46) and wallet (NIP-47).
# signers_and_wallets = true

[members]
# People join with a link from `esker invite create` (NIP-43).
enabled = true

[rooms]
# Members create and moderate rooms in their clients (NIP-29).
enabled = true
creators = "allowed"
"#
            }
        }
    }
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

        // The former `[tls]` is kept only if it suits the new URL.
        let suits_url = if before.tls.acme {
            self.url.allows_acme()
        } else {
            self.url.is_encrypted
        };
        let has_tls = self.acme || before.tls.is_on() && suits_url;
        let origins = &before.origins;
        // A relay without TLS of its own is behind a reverse proxy. An existing `[proxy]` is kept in any case.
        if !has_tls || origins.proxy_trusted.is_chosen() || origins.proxy_header.is_chosen() {
            text +=
                "\n[proxy]\n# Trust the reverse proxy at this address to report each client's IP address.\n";
            text += &if origins.proxy_trusted.is_chosen() {
                assignment("trusted", &before.proxy.trusted.text)
            } else {
                // Assume a proxy on this machine.
                assignment("trusted", &reachable(listen).ip().to_string())
            };
            if origins.proxy_header.is_chosen() {
                text += &assignment("header", &before.proxy.header);
            }
        }

        // ACME replaces any certificate files. Otherwise the old `[tls]` is copied, unless it is on and does not suit
        // the URL.
        if self.acme {
            let acme = "# Get a certificate, and accept the terms of its authority.\nacme = true\n";
            text += &section(before, "tls", acme, &["acme", "certificate_file", "key_file"]);
        } else if has_tls || !before.tls.is_on() {
            text += &section(before, "tls", "", &[]);
        }

        text += &section(before, "media", &self.media_lines(before), &[]);

        if is_sqlite_file(store) {
            text += "\n[backup]\n# Keep three daily backups beside the store. Copy them to another machine too.\nenabled = true\n";
        }

        text += "\n[policy]\n";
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
