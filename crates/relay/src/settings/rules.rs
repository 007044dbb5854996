//! The part of the configuration that can be reloaded.

use esker_nostr::{PublicKey, SortedList};

use super::{AccessLimit, Info};

/// The part of a relay's configuration that can change while it runs. Change it with
/// [`Builder::rules`](crate::Builder::rules) and [`Reloader::update`](crate::Reloader::update).
#[derive(Debug, Clone)]
#[non_exhaustive]
#[expect(clippy::struct_excessive_bools, reason = "each is a switch of its own")]
pub struct Rules {
    /// The operator's description of the relay. A running relay ignores changes to its URLs.
    pub info: Info,
    /// The keys that have every permission (RELAY-32), in addition to [`Info::pubkey`].
    pub operators: Vec<PublicKey>,
    /// The authors and kinds that the relay accepts.
    pub lists: Lists,
    /// Groups of authors. The first matching group applies.
    pub groups: Vec<Group>,
    /// The requirements on clients.
    pub demands: Demands,
    /// The rules for removing old events.
    pub retention: Retention,
    /// Serves only clients that have authenticated as an allowed author (RELAY-37).
    pub only_allowed_read: bool,
    /// The limits that these rules replace on purpose. A store keeps each other limit on reading under which it was
    /// served, and the relay serves nobody while it cannot apply one (RELAY-231).
    pub lifted: Vec<AccessLimit>,
    /// Where only allowed authors may write, also accepts events that tag one of them, and what they send
    /// under one-time keys (RELAY-38).
    pub accept_replies: bool,
    /// Limits those events to the owners' networks, and fetches the owners' history.
    pub personal: Personal,
    /// Where only allowed authors may write, also accepts Marmot's group messages (kind 445) from a client
    /// that has authenticated as one of them (RELAY-206). Default `true`.
    pub accept_group_messages: bool,
    /// Sends the challenge (NIP-42) only when a request needs a key, instead of when a client connects. It
    /// has no effect on a relay with rooms, with limited readers, or with a group's limits for clients (RELAY-207).
    /// Default `true`; turn it off for a policy that looks at a client's keys without asking for one.
    pub auth_on_demand: bool,
    /// How long an `EOSE` waits for an anonymous client's `AUTH` if its request also asks for private events,
    /// in milliseconds. Unless this is 0, an `AUTH` adds those events to the open request (RELAY-216).
    /// Default 1,000.
    pub auth_wait_ms: u32,
    /// Adds the hints of NIP-67 to `EOSE`. Some client libraries discard such a message (RELAY-215).
    pub eose_hints: bool,
    /// Lets any client exchange the messages of remote signers (NIP-46) and wallets (NIP-47), even on a
    /// closed relay (RELAY-175).
    pub signers_and_wallets: bool,
    /// The number of those messages per minute from one IP address, or 0 for no limit. No other rate limit
    /// counts them. Default 1,200.
    pub signer_events_per_minute: u32,
    /// The events per minute that strangers may send from one IP address. A stranger is a client that neither sends
    /// an allowed author's event nor has authenticated as one (RELAY-99). 0 means 30 where writers are limited, and
    /// otherwise no limit.
    pub stranger_events_per_minute: u32,
    /// The bytes per day that all strangers together may store through each node. 0 means 20 MiB where writers are
    /// limited, and otherwise no limit. With a limit, [`Retention::max_bytes`] covers only the events that allowed authors have signed.
    pub stranger_daily_bytes: u64,
    /// The days for which the quarantine keeps the events of a ban or a sudden removal, so that they can come
    /// back (RELAY-35, 95). Default 7.
    pub undo_days: u32,
    /// Lets keys join with invites and leave, and publishes the list of members (NIP-43, RELAY-53). This and
    /// [`has_rooms`](Self::has_rooms) need the event store and the coordination store on one database handle.
    pub has_members: bool,
    /// The page where people pay for a membership, for the information document. It may be empty.
    pub payments_url: String,
    /// The `fees` of the information document (NIP-11), if there are any.
    pub fees: Option<serde_json::Value>,
    /// Hosts rooms, which NIP-29 calls groups (RELAY-55). Private rooms stay private if this is switched off
    /// again.
    pub has_rooms: bool,
    /// The authors who are allowed to create rooms.
    pub room_creators: Creators,
    /// The most rooms, deleted ones included. Default 10,000.
    pub rooms_max: usize,
    /// Refuses an edit that drops a room's flag `private` without saying `public`. Default `true`.
    pub keeps_rooms_private: bool,
    /// The maximum age in seconds of an event that a client sends to a room, or 0 for no limit (RELAY-158).
    /// Default 3,600.
    pub room_max_age_secs: u32,
    /// Words and phrases in lower case. An event is refused if its content has one, unless an operator has
    /// allowed that word.
    pub denied_words: Vec<String>,
    /// The values of the program's configuration, which the console shows to admins.
    pub configured: Vec<Configured>,
}

/// A value of the program's configuration, with its origin. Leave secrets out of it.
#[derive(Debug, Clone)]
pub struct Configured {
    pub(crate) key: String,
    pub(crate) value: String,
    pub(crate) origin: Option<String>,
}

impl Configured {
    /// Describes a value. The origin may name a file and a line, and is `None` for a default.
    pub fn new(key: impl Into<String>, value: impl Into<String>, origin: Option<String>) -> Self {
        Self {
            key: key.into(),
            value: value.into(),
            origin,
        }
    }
}

/// A set of authors who are allowed to create rooms.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Creators {
    /// Whoever may write to the relay.
    #[default]
    All,
    /// Allowed authors and operators.
    Allowed,
    /// Operators.
    Operators,
}

impl Default for Rules {
    fn default() -> Self {
        Self {
            info: Info::default(),
            operators: Vec::new(),
            lists: Lists::default(),
            groups: Vec::new(),
            demands: Demands::default(),
            retention: Retention::default(),
            only_allowed_read: false,
            lifted: Vec::new(),
            accept_replies: false,
            personal: Personal::default(),
            accept_group_messages: true,
            auth_on_demand: true,
            auth_wait_ms: 1000,
            eose_hints: false,
            signers_and_wallets: false,
            signer_events_per_minute: 1200,
            stranger_events_per_minute: 0,
            stranger_daily_bytes: 0,
            undo_days: 7,
            has_members: false,
            payments_url: String::new(),
            fees: None,
            has_rooms: false,
            room_creators: Creators::All,
            rooms_max: 10_000,
            keeps_rooms_private: true,
            room_max_age_secs: 3600,
            denied_words: Vec::new(),
            configured: Vec::new(),
        }
    }
}

/// What a relay does for its *owners*: the key in [`Info::pubkey`] and the other named allowed authors, 20 at most.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Personal {
    /// Makes [`Rules::accept_replies`] admit public mentions only from the mentioned owner's network (RELAY-244).
    pub trust_network: bool,
    /// The number of an owner's follows who must follow a key to make it part of the network. Default 3.
    pub min_followers: u8,
    /// With `trust_network`, the most keys that a stranger's event may mention. Default 100.
    pub max_mentions: u32,
    /// Mirrors the owners' events and mentions from the relays in their relay lists (RELAY-248).
    pub fetch_history: bool,
    /// The URLs of relays that are asked for the owners' lists.
    pub lookup_relays: Vec<String>,
    /// Lets relay lists name loopback and private addresses (RELAY-249).
    pub allow_private_addresses: bool,
}

impl Default for Personal {
    fn default() -> Self {
        Self {
            trust_network: false,
            min_followers: 3,
            max_mentions: 100,
            fetch_history: false,
            lookup_relays: Vec::new(),
            allow_private_addresses: false,
        }
    }
}

/// An allow list and a deny list. Denied values are never accepted. If the allow list is not empty, only the
/// values on it are accepted.
#[derive(Debug, Clone)]
pub struct List<T> {
    /// Allowed values. If this is empty, every value that is not denied is accepted.
    pub allowed: SortedList<T>,
    /// Denied values.
    pub denied: SortedList<T>,
}

impl<T> Default for List<T> {
    fn default() -> Self {
        Self {
            allowed: SortedList::default(),
            denied: SortedList::default(),
        }
    }
}

/// The configured allow and deny lists. Operators can override them at run time (RELAY-10).
#[derive(Debug, Clone, Default)]
pub struct Lists {
    /// Authors. Anyone can send a gift wrap, so a gift wrap is checked by its recipient.
    pub authors: List<PublicKey>,
    /// Event kinds.
    pub kinds: List<u16>,
    /// Accepts events only from authors allowed by a list, a group or an operator.
    pub only_allowed: bool,
}

/// The relay's requirements, which are advertised to clients in the information document (NIP-11).
#[derive(Debug, Clone, Default)]
pub struct Demands {
    /// Clients must authenticate before they can read events (NIP-42).
    pub auth_to_read: bool,
    /// Clients must authenticate before they can publish events (NIP-42).
    pub auth_to_write: bool,
    /// How many events each author may send per minute. 0 means no limit. A group can override this.
    pub events_per_minute: u32,
    /// The proof of work required of each event, in bits (NIP-13).
    pub pow_bits: u32,
    /// The kinds that filters may request. Empty allows all kinds; otherwise, every filter must list its
    /// kinds.
    pub read_kinds: SortedList<u16>,
    /// Each filter must name ids, authors or a tag, so that nobody can read everything.
    pub read_by_address: bool,
}

/// A group of authors.
#[derive(Debug, Clone, Default)]
pub struct Group {
    /// The name that rules use to refer to the group.
    pub name: String,
    /// The group's members.
    pub authors: SortedList<PublicKey>,
    /// Authors who are members together with the people they follow, according to their follow lists in the
    /// store.
    pub follows_of: SortedList<PublicKey>,
    /// The maximum number of hops in the follow graph from these authors to a member.
    pub steps: usize,
    /// Whether members may write. `None` defers to the lists. `Some(true)` makes the keys in `authors` and `follows_of`
    /// allowed authors, who also read a closed relay and upload files. Those whom they follow may only write.
    pub writes: Option<bool>,
    /// With `writes: Some(true)`, makes the followed keys allowed authors too (RELAY-220).
    pub trust_follows: bool,
    /// Lets members publish their own events, without any right to read or to upload files (RELAY-220). This
    /// overrides [`writes`](Self::writes).
    pub write_only: bool,
    /// Overrides the number of events that each member may send per minute.
    pub events_per_minute: Option<u32>,
    /// Overrides the maximum size of a member's events, in bytes.
    pub event_bytes: Option<usize>,
    /// The kinds that members may send. Empty defers to the lists.
    pub kinds: SortedList<u16>,
    /// Overrides the maximum number of open subscriptions for a client that has authenticated as a member.
    pub subscriptions: Option<usize>,
    /// Overrides the maximum `limit` of such a client's filters.
    pub limit_max: Option<u64>,
}

/// A retention rule, which says how long matching events are kept.
#[derive(Debug, Clone, Default)]
pub struct Keep {
    /// How many days events are kept after their `created_at`. `None` keeps them forever.
    pub days: Option<u32>,
    /// The kinds that the rule applies to. Empty means all kinds, but the rule then removes no profiles, lists or
    /// wallets (RELAY-28).
    pub kinds: SortedList<u16>,
    /// The name of the author group that the rule applies to. `None` means all authors.
    pub group: Option<String>,
}

/// The retention rules. The first rule that matches an event applies.
#[derive(Debug, Clone, Default)]
pub struct Retention {
    /// The rules, in order. Events that match no rule are kept forever.
    pub rules: Vec<Keep>,
    /// The total size of events, in bytes, above which the oldest are removed. Profiles, lists and wallets
    /// are exempt, and do not count towards the total. Events that a rule
    /// keeps forever count, but stay.
    pub max_bytes: Option<u64>,
}
