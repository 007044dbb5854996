//! The purposes of a relay, and the rules for each. `docs/relay/recipes.md` shows the same.

/// The purpose of a relay.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Purpose {
    Public,
    Personal,
    Family,
    Inbox,
    Community,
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
    pub(super) fn rules(self) -> &'static str {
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
