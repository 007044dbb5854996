//! Warns of events that their old relay kept from strangers, and that this one may serve to them (RELAY-83).
//!
//! haven and nostr-rs-relay are other relay programs. A *room* is a NIP-29 group that this relay hosts. A *stranger* is
//! a client that is not an *allowed author*, a key that the operators have admitted. In a warning, "it" is the source
//! of the events.

use std::{collections::BTreeSet, sync::Arc};

use esker_nostr::{Event, EventFields as _, kind};

use crate::config::{Config, sections::Audience};

/// The files in a backup of haven whose events were not public, each with its readers.
const HAVEN: [(&str, &str); 2] = [
    ("private.jsonl", "its owner and whitelist"),
    ("chat.jsonl", "its owner's web of trust"),
];

/// Private messages. nostr-rs-relay counts kind 44 among them.
const MESSAGES: [u16; 3] = [kind::DIRECT_MESSAGE, 44, kind::GIFT_WRAP];

/// The kinds that edit and publish the metadata of a group (NIP-29).
const GROUP_METADATA: [u16; 2] = [9002, 39_000];

/// The end of a warning if anyone may read this relay.
const IF_OPEN: &str = "any reader of this relay can fetch them. To prevent that, set `policy.readers = \
                       \"allowed\"`, or remove them with `esker delete`";
/// The end of a warning if only allowed authors may read it.
const IF_CLOSED: &str = "this relay keeps them from strangers, but all of its allowed authors can fetch them";
/// The warning about the events of groups if this relay hosts rooms.
const IF_ROOMS: &str = "it has events of rooms. Nobody sees those whose room does not exist here, until you run `esker room adopt` \
                        with the id in their `h` tags. Without that tag, deletion requests and comments on deleted events can be \
                        public here; `esker copy` and backups keep them private";

/// Finds the warnings of one import or sync. Each is given only once.
pub(crate) struct Privacy {
    /// The kinds of `MESSAGES` that are not in `events.private_kinds`. A kind is removed once it has been warned of.
    open_kinds: BTreeSet<u16>,
    /// The end of each warning, which names the readers of the events on this relay.
    exposure: &'static str,
    /// The file that is being read.
    source: Arc<str>,
    hosts_rooms: bool,
    /// True if the warning about groups has been given, or is not wanted.
    is_group_warning_done: bool,
}

impl Privacy {
    pub(crate) fn new(config: &Config) -> Self {
        let guarded = &config.events.private_kinds;
        Self {
            open_kinds: MESSAGES
                .into_iter()
                .filter(|kind| !guarded.contains(kind))
                .collect(),
            exposure: match config.policy.readers {
                Audience::Allowed => IF_CLOSED,
                Audience::All => IF_OPEN,
            },
            source: "".into(),
            hosts_rooms: config.rooms.enabled,
            is_group_warning_done: false,
        }
    }

    /// Gives no warning about groups, for a caller that leaves out their private events.
    pub(crate) fn ignore_groups(&mut self) {
        self.is_group_warning_done = true;
    }

    /// The warning for a file, when its first entry is read.
    pub(super) fn of_source(&mut self, source: &Arc<str>) -> Option<String> {
        if self.source == *source {
            return None;
        }
        self.source = Arc::clone(source);

        let name = source.rsplit(['/', '\\']).next()?;
        let (_, readers) = HAVEN.iter().find(|(known, _)| name.starts_with(known))?;
        Some(format!(
            "haven serves the events of such a file only to {readers}. Apart from \
             `events.private_kinds`, {}",
            self.exposure
        ))
    }

    /// The warning for a new event.
    pub(crate) fn of_event(&mut self, event: &Event) -> Option<String> {
        let kind = event.kind();
        if self.open_kinds.remove(&kind) {
            return Some(format!(
                "other relays keep events of kind {kind} private, but any reader of this one can fetch \
                 them. To prevent that, add {kind} to `events.private_kinds`"
            ));
        }

        if self.hosts_rooms {
            // The `h` tag names a NIP-29 group. Encrypted group messages (Marmot) have that tag too, but belong to no
            // room.
            let is_in_room = kind != kind::GROUP_MESSAGE && event.tags().any(|tag| tag.name() == "h");
            let is_first = is_in_room && !std::mem::replace(&mut self.is_group_warning_done, true);
            return is_first.then(|| IF_ROOMS.to_owned());
        }

        let is_private = || event.tags().any(|tag| matches!(tag.name(), "private" | "hidden"));
        if self.is_group_warning_done || !GROUP_METADATA.contains(&kind) || !is_private() {
            return None;
        }
        self.is_group_warning_done = true;
        Some(format!(
            "it has events of a private group, whose access rules only `esker room move-in` and `adopt` carry over. \
             Without that room, {}",
            self.exposure
        ))
    }
}
