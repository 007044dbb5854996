//! The sections of the configuration, with a field for each key. The table of keys says what the values mean.

use esker_nostr::PublicKey;
use serde::Deserialize;

use super::fields::{self, Spelled};

/// `[relay]`
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Relay {
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) url: Option<String>,
    #[serde(deserialize_with = "fields::entries")]
    pub(crate) other_urls: Vec<String>,
    pub(crate) name: String,
    pub(crate) description: String,
    #[serde(deserialize_with = "fields::spelled_author")]
    pub(crate) pubkey: Spelled<Option<PublicKey>>,
    #[serde(deserialize_with = "fields::authors")]
    pub(crate) operators: Vec<PublicKey>,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) contact: Option<String>,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) icon: Option<String>,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) banner: Option<String>,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) color: Option<String>,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) posting_policy: Option<String>,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) terms_of_service: Option<String>,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) privacy_policy: Option<String>,
    pub(crate) compression: String,
}

/// `[events]`
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Events {
    pub(crate) hide_expired: bool,
    #[serde(deserialize_with = "fields::kinds")]
    pub(crate) private_kinds: Vec<u16>,
    pub(crate) private_app_data: bool,
    #[serde(deserialize_with = "fields::entries")]
    pub(crate) indexed_tags: Vec<String>,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) kept_bytes: Option<u64>,
    pub(crate) revocable_deletions: bool,
    pub(crate) query_secs: u64,
    pub(crate) removals_days: u64,
}

/// `[policy]`
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(clippy::struct_excessive_bools, reason = "each is a key")]
pub(crate) struct Policy {
    #[serde(deserialize_with = "fields::authors")]
    pub(crate) allowed_authors: Vec<PublicKey>,
    #[serde(deserialize_with = "fields::authors")]
    pub(crate) denied_authors: Vec<PublicKey>,
    pub(crate) writers: Audience,
    pub(crate) readers: Audience,
    pub(crate) accept_replies: bool,
    pub(crate) accept_group_messages: bool,
    #[serde(deserialize_with = "fields::kinds")]
    pub(crate) allowed_kinds: Vec<u16>,
    #[serde(deserialize_with = "fields::kinds")]
    pub(crate) denied_kinds: Vec<u16>,
    #[serde(deserialize_with = "fields::phrases")]
    pub(crate) denied_words: Vec<String>,
    #[serde(deserialize_with = "fields::kinds")]
    pub(crate) read_kinds: Vec<u16>,
    pub(crate) read_by_address: bool,
    pub(crate) auth_to_read: bool,
    pub(crate) auth_to_write: bool,
    pub(crate) auth_on_demand: bool,
    pub(crate) auth_wait_ms: u32,
    pub(crate) eose_hints: bool,
    pub(crate) pow_bits: u32,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) created_at_behind_secs: Option<u32>,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) events_per_minute_per_ip: Option<u32>,
    pub(crate) events_per_minute_per_author: u32,
    pub(crate) signers_and_wallets: bool,
    pub(crate) signer_events_per_minute: u32,
    pub(crate) stranger_events_per_minute: u32,
    pub(crate) stranger_daily_bytes: u64,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) plugin: Option<String>,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) read_plugin: Option<String>,
    pub(crate) plugin_secs: u64,
}

/// The people who may write, or read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Audience {
    All,
    Allowed,
}

/// `[moderation]`
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Moderation {
    pub(crate) undo_days: u32,
}

/// `[members]`
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Members {
    pub(crate) enabled: bool,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) payments_url: Option<String>,
    #[serde(deserialize_with = "fields::json")]
    pub(crate) fees: Option<serde_json::Value>,
}

/// `[rooms]`
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Rooms {
    pub(crate) enabled: bool,
    pub(crate) creators: Creators,
    pub(crate) max: usize,
    pub(crate) keep_private: bool,
    pub(crate) max_age_secs: u32,
}

/// The people who may create a room.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Creators {
    All,
    Allowed,
    Operators,
}

/// `[media]`
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(
    not(feature = "media"),
    expect(dead_code, reason = "every build reads the same configuration")
)]
pub(crate) struct Media {
    pub(crate) enabled: bool,
    pub(crate) file_bytes: u64,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) author_bytes: Option<u64>,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) total_bytes: Option<u64>,
    pub(crate) by_link: LinkAccess,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) folder: Option<String>,
    pub(crate) folder_is_shared: bool,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) s3_url: Option<String>,
    pub(crate) s3_region: String,
    pub(crate) s3_key_id: String,
    pub(crate) s3_secret: String,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) spool_folder: Option<String>,
}

/// The files that anybody with the link can read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LinkAccess {
    None,
    Encrypted,
    All,
}

/// `[tls]`
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(
    not(feature = "serve-tls"),
    expect(dead_code, reason = "every build reads the same configuration")
)]
pub(crate) struct Tls {
    pub(crate) acme: bool,
    pub(crate) acme_directory: String,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) acme_email: Option<String>,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) certificate_file: Option<String>,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) key_file: Option<String>,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) listen: Option<String>,
    /// An address, or the word `none`.
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) http_listen: Option<String>,
}

impl Tls {
    pub(crate) fn is_on(&self) -> bool {
        self.acme || self.certificate_file.is_some()
    }
}

/// `[proxy]`
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Proxy {
    #[serde(deserialize_with = "fields::spelled_entries")]
    pub(crate) trusted: Spelled<Vec<String>>,
    pub(crate) header: String,
}

/// `[outbound]`
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Outbound {
    /// A URL, or the word `none`.
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) proxy: Option<String>,
    #[serde(deserialize_with = "fields::entries")]
    pub(crate) no_proxy: Vec<String>,
}

/// `[postgres]`
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Postgres {
    #[serde(deserialize_with = "fields::entries")]
    pub(crate) read_urls: Vec<String>,
}

/// `[search]`
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Search {
    pub(crate) enabled: bool,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) folder: Option<String>,
}

/// `[sqlite]`
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(clippy::struct_excessive_bools, reason = "each is a key")]
pub(crate) struct Sqlite {
    pub(crate) durability: Durability,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) readers: Option<usize>,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) reader_cache_kib: Option<u64>,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) writer_cache_kib: Option<u64>,
    pub(crate) wal_bytes: u64,
    pub(crate) preload_mib: u64,
    pub(crate) inotify: bool,
    pub(crate) accept_missing_log: bool,
    pub(crate) adopt: bool,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) max_bytes: Option<u64>,
    pub(crate) index_author_tags: bool,
    pub(crate) waiting_tag_rows: u64,
}

/// `[backup]`
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Backup {
    pub(crate) enabled: bool,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) folder: Option<String>,
    pub(crate) interval_secs: u64,
    pub(crate) keep: usize,
}

/// The point at which an event counts as stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Durability {
    Full,
    Normal,
}

/// `[log]`
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Log {
    pub(crate) format: LogFormat,
    pub(crate) level: String,
}

/// The form of a line in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LogFormat {
    Text,
    Json,
}

/// `[[group]]`
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Group {
    pub(crate) name: String,
    #[serde(deserialize_with = "fields::authors")]
    pub(crate) authors: Vec<PublicKey>,
    #[serde(deserialize_with = "fields::authors")]
    pub(crate) follows_of: Vec<PublicKey>,
    pub(crate) steps: usize,
    pub(crate) write: Permission,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) events_per_minute: Option<u32>,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) event_bytes: Option<usize>,
    #[serde(deserialize_with = "fields::kinds")]
    pub(crate) kinds: Vec<u16>,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) subscriptions: Option<usize>,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) limit_max: Option<u64>,
}

/// The right of a group's authors to write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Permission {
    /// The lists in `[policy]` decide.
    #[serde(rename = "")]
    Unset,
    Allow,
    /// They may write, but are not allowed authors.
    Only,
    Deny,
}

/// `[[retention]]`
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Retention {
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) days: Option<u32>,
    #[serde(deserialize_with = "fields::spelled_kinds")]
    pub(crate) kinds: Spelled<Vec<u16>>,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) group: Option<String>,
}

/// `[[mirror]]`
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Mirror {
    pub(crate) url: String,
    pub(crate) direction: Direction,
    pub(crate) filter: String,
    pub(crate) for_member: bool,
    pub(crate) include_private: bool,
    pub(crate) auth: bool,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) key_file: Option<String>,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) plugin_down: Option<String>,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) plugin_up: Option<String>,
}

/// The way in which a mirror copies events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Direction {
    Down,
    Up,
    Both,
}

/// `[[hook]]`
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Hook {
    pub(crate) name: String,
    pub(crate) filter: String,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) exec: Option<String>,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) key_file: Option<String>,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) url: Option<String>,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) secret: Option<String>,
    #[serde(deserialize_with = "fields::optional")]
    pub(crate) queue: Option<String>,
    pub(crate) concurrency: usize,
    pub(crate) timeout_secs: u64,
    pub(crate) attempts: u32,
    pub(crate) max_chain: u32,
}

/// `[[host]]`
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Host {
    pub(crate) config: String,
}
