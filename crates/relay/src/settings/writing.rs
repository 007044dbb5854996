//! Decides whether a client may write an event (RELAY-25, 26, 36, 38, 39, 206, 220).
//!
//! [`Settings::may_write`] runs twice for each event. Before the signature check, it makes the cheap checks that need not
//! trust the author. Afterwards, it decides by the [`Standing`] of the event's [`accountable_key`]. A relay that limits
//! its writers still lets a stranger's event in through a [`StrangerAccess`].
//!
//! A *member* here is an allowed author who may write ([`Standing::Member`]). A *group message* (kind 445) is an encrypted
//! message under a one-time key, and is unrelated to both the configured groups and rooms.

use esker_nostr::{Event, EventFields, PublicKey, kind};

use super::{
    RetentionDecision, Settings, Subject, has, retention::DAY, retention::is_withdrawal, standing::Standing,
};
use crate::{counters::Refusal, kinds, reason::PrefixedReason, text};

/// An event on its way in.
pub(crate) struct WriteRequest<'a> {
    pub(crate) event: &'a Event,
    /// The keys that the client has authenticated. `None` for an event from another relay.
    pub(crate) keys: Option<&'a [PublicKey]>,
    /// True once the signature is checked. Until then, the event's author may be forged.
    pub(crate) is_verified: bool,
    pub(crate) now: i64,
}

/// The condition on which the relay accepts a stranger's event.
enum StrangerAccess {
    Open,
    /// The event must tag a member, or come from a member's client under a one-time key.
    LinkedToMember,
    /// The client must have authenticated as a member.
    SentByMember,
    Closed,
}

/// The counter that a refusal increases, and the reason that the client gets.
pub(super) type Refused = (Refusal, PrefixedReason);

/// The author of these kinds does not identify the sender.
const ONE_TIME_KEY_KINDS: [u16; 3] = [kind::GIFT_WRAP, kind::EPHEMERAL_GIFT_WRAP, kind::GROUP_MESSAGE];

/// The refusal of an event of those kinds from a client that has not authenticated.
const SENDER_UNKNOWN: &str = "only an allowed author may send this event here (NIP-42)";

const AUTHOR_DENIED: &str = "this relay does not accept events from this author";

fn author_refusal(detail: &str) -> Refused {
    (Refusal::DeniedAuthor, PrefixedReason::blocked(detail))
}

/// Returns the key whose rights and limits apply to an event: the recipient of a gift wrap, and otherwise the author.
fn accountable_key(event: &Event) -> PublicKey {
    if event.kind() == kind::EPHEMERAL_GIFT_WRAP {
        return tagged(event, &["p"]).next().unwrap_or_else(|| event.pubkey());
    }
    event.owner()
}

/// Returns the keys in an event's tags with these names.
pub(crate) fn tagged<'e>(event: &'e Event, names: &'e [&str]) -> impl Iterator<Item = PublicKey> + 'e {
    let tags = event.tags().filter(|tag| names.contains(&tag.name()));
    tags.filter_map(|tag| PublicKey::from_hex(tag.value()?))
}

impl Settings {
    /// Decides whether an event is accepted. The caller asks before and after the signature check, and both calls must
    /// pass.
    pub(crate) fn may_write(&self, write: &WriteRequest<'_>) -> Result<(), Refused> {
        let event = write.event;
        // While the stored settings are damaged, only the configured operators may write.
        self.check_readable(&[event.pubkey()])
            .map_err(|reason| (Refusal::Other, reason))?;

        // On a relay with invites (NIP-43), only a ban refuses a request to join or leave. The lists of authors and
        // kinds would keep out those who are invited.
        if self.rules.has_members && matches!(event.kind(), kinds::JOIN | kinds::LEAVE) {
            if write.is_verified && self.is_banned(&event.pubkey()) {
                return Err(author_refusal(AUTHOR_DENIED));
            }
            return Ok(());
        }

        if write.is_verified {
            self.check_author(write)?;
            self.check_retention(event, write.now)
        } else {
            self.check_unverified(write)
        }
    }

    /// Checks the client's authentication, the proof of work, the kind and the words.
    fn check_unverified(&self, write: &WriteRequest<'_>) -> Result<(), Refused> {
        let event = write.event;
        if let Some(keys) = write.keys {
            self.check_authenticated(event, keys)?;
        }
        // A member's withdrawal skips the remaining checks. Another author's withdrawal skips them only if it
        // withdraws a stored event. That takes a lookup in the store, so the relay's policies decide it, not this file.
        if is_withdrawal(event.kind()) && self.standing(&event.pubkey()) == Standing::Member {
            return Ok(());
        }
        self.check_proof_of_work(event)?;
        self.check_kind(event)?;
        self.check_words(event)
    }

    /// Returns the size limit for this event in bytes: that of its accountable key's group, or else the relay's.
    pub(crate) fn event_bytes(&self, event: &Event) -> usize {
        let own = self
            .group_of(&[accountable_key(event)])
            .and_then(|group| group.event_bytes);
        own.unwrap_or(self.fixed.limits.event_bytes)
    }

    /// Returns the rate limit of the author's group, or else the relay's. 0 means no limit.
    pub(crate) fn events_per_minute(&self, author: PublicKey) -> u32 {
        let own = self.group_of(&[author]).and_then(|group| group.events_per_minute);
        own.unwrap_or(self.rules.demands.events_per_minute)
    }

    /// True if the events of NIP-78 are for their author alone.
    pub(crate) fn guards_app_data(&self) -> bool {
        kind::APP_DATA
            .iter()
            .all(|kind| has(&self.fixed.private_kinds, kind))
    }

    /// Returns `true` if the relay accepts a kind from authors whose group has no list of kinds. An operator's
    /// decision overrides the configured lists.
    pub(super) fn takes_kind(&self, kind: u16) -> bool {
        let list = &self.rules.lists.kinds;
        let is_listed =
            || (list.allowed.is_empty() || has(&list.allowed, &kind)) && !has(&list.denied, &kind);
        self.stored.allows_kind(kind).unwrap_or_else(is_listed)
    }

    /// Checks that the client has authenticated, if this event needs that.
    fn check_authenticated(&self, event: &Event, keys: &[PublicKey]) -> Result<(), Refused> {
        // A banned key counts as authenticated only for a withdrawal.
        let is_valid_key = |key| is_withdrawal(event.kind()) || self.standing(key) != Standing::Banned;
        let unmet_demand = if kind::APP_DATA.contains(&event.kind()) && self.guards_app_data() {
            (!keys.contains(&event.pubkey()))
                .then_some("app data only from its authenticated author (NIP-78)")
        } else {
            let is_unknown = self.rules.demands.auth_to_write
                && !self.is_open_kind(event.kind())
                && !keys.iter().any(is_valid_key);
            is_unknown.then_some("events only from authenticated clients (NIP-42)")
        };

        unmet_demand.map_or(Ok(()), |unmet_demand| {
            let reason = PrefixedReason::unauthorized(keys, format!("this relay accepts {unmet_demand}"));
            Err((Refusal::Unauthenticated, reason))
        })
    }

    /// The proof of work is the number of leading zero bits of the id (NIP-13).
    fn check_proof_of_work(&self, event: &Event) -> Result<(), Refused> {
        let mut bits = 0;
        for byte in event.id().0 {
            bits += byte.leading_zeros();
            if byte != 0 {
                break;
            }
        }

        let least = self.rules.demands.pow_bits;
        if bits >= least {
            return Ok(());
        }
        let detail = format!("difficulty {bits} is less than the required {least} (NIP-13)");
        Err((Refusal::ProofOfWork, PrefixedReason::pow(detail)))
    }

    /// Checks the event's kind. An operator's decision goes first, then the list of the author's group, and
    /// then the configured lists.
    fn check_kind(&self, event: &Event) -> Result<(), Refused> {
        let kind = event.kind();
        let group_kinds = self.group_of(&[accountable_key(event)]).map(|group| &group.kinds);
        // The group's list applies only if it is not empty, and no operator has decided about this kind.
        let detail = match group_kinds
            .filter(|group_kinds| !group_kinds.is_empty() && self.stored.allows_kind(kind).is_none())
        {
            Some(group_kinds) if has(group_kinds, &kind) => return Ok(()),
            Some(group_kinds) => format!(
                "this relay does not accept kind {kind} from this author; allowed kinds: {}",
                text::kinds(group_kinds)
            ),
            None if self.takes_kind(kind) => return Ok(()),
            None => format!("this relay does not accept events of kind {kind}"),
        };
        Err((Refusal::DeniedKind, PrefixedReason::blocked(detail)))
    }

    /// Refuses an event whose text has a word that an operator or the configuration denies.
    fn check_words(&self, event: &Event) -> Result<(), Refused> {
        let configured = &self.rules.denied_words;
        let stored = &self.stored.denied_words;
        if configured.is_empty() && stored.is_empty() {
            return Ok(());
        }

        let content = super::shown_text(event);
        let occurs = |word: &&String| text::has_word(&content, word);
        // A configured word is in force only if no operator has decided about it.
        let is_in_force = |word: &&String| self.stored.get(Subject::Word, word).is_none();
        let found = stored
            .iter()
            .find(occurs)
            .or_else(|| configured.iter().filter(occurs).find(is_in_force));
        found.map_or(Ok(()), |word| {
            Err((Refusal::DeniedWord, PrefixedReason::denied_word(word)))
        })
    }

    /// Checks that the event's author, or the recipient of a gift wrap, may write to this relay.
    fn check_author(&self, write: &WriteRequest<'_>) -> Result<(), Refused> {
        let author = write.event.pubkey();
        let accountable = accountable_key(write.event);
        let is_for_recipient = author != accountable;
        if is_for_recipient && self.is_banned(&author) {
            return Err(author_refusal(AUTHOR_DENIED));
        }

        let access = match self.standing(&accountable) {
            Standing::Member => return Ok(()),
            Standing::WriteOnly if !is_for_recipient => return Ok(()),
            // A write-only key may receive gift wraps only as a stranger may.
            Standing::WriteOnly | Standing::Stranger => self.stranger_access(write),
            Standing::Reader | Standing::Excluded | Standing::Banned => StrangerAccess::Closed,
        };
        match access {
            StrangerAccess::Open => Ok(()),
            StrangerAccess::LinkedToMember => self.check_link_to_member(write),
            StrangerAccess::SentByMember => self.check_group_message_sender(write.keys),
            StrangerAccess::Closed if is_for_recipient => Err(author_refusal(
                "this relay does not accept messages for this recipient",
            )),
            StrangerAccess::Closed => Err(author_refusal(AUTHOR_DENIED)),
        }
    }

    fn stranger_access(&self, write: &WriteRequest<'_>) -> StrangerAccess {
        let rules = &self.rules;
        let is_from_client = write.keys.is_some();
        if !self.limits_writers() || self.own_key == Some(write.event.pubkey()) {
            return StrangerAccess::Open;
        }

        match write.event.kind() {
            open if is_from_client && self.is_open_kind(open) => StrangerAccess::Open,
            // Anybody may ask to leave a room. The room's own rules refuse the request of an author who is not in it.
            kinds::LEAVE_ROOM if rules.has_rooms && is_from_client => StrangerAccess::Open,
            // A zap receipt (NIP-57) is signed by the wallet of the payment's recipient, and wallets are not members.
            kinds::ZAP_RECEIPT if rules.has_rooms => StrangerAccess::LinkedToMember,
            // Withdrawals are kept forever, so a tag must not be enough to store one.
            other if rules.accept_replies && !is_withdrawal(other) => StrangerAccess::LinkedToMember,
            kind::GROUP_MESSAGE if rules.accept_group_messages => StrangerAccess::SentByMember,
            _ => StrangerAccess::Closed,
        }
    }

    /// Checks the condition of [`StrangerAccess::LinkedToMember`].
    fn check_link_to_member(&self, write: &WriteRequest<'_>) -> Result<(), Refused> {
        let event = write.event;
        let is_member = |key: PublicKey| self.standing(&key) == Standing::Member;
        // The client's keys count only if the author does not identify the sender.
        let sender_keys = write.keys.filter(|_| ONE_TIME_KEY_KINDS.contains(&event.kind()));
        if sender_keys.is_some_and(|keys| keys.iter().copied().any(is_member)) {
            return Ok(());
        }
        if tagged(event, &["p", "P"]).any(is_member) {
            let is_from_relay = write.keys.is_none();
            return self.check_mention(event, is_from_relay);
        }
        // The client has not authenticated yet, and the event may pass once it does.
        if sender_keys.is_some_and(<[_]>::is_empty) {
            return Err((
                Refusal::DeniedAuthor,
                PrefixedReason::auth_required(SENDER_UNKNOWN),
            ));
        }
        Err(author_refusal(
            "this relay accepts only events from allowed authors, and events that tag one",
        ))
    }

    /// True if the event is a stranger's list or article that passes if the store has an earlier event of its author
    /// (RELAY-38).
    pub(crate) fn may_follow_up(&self, event: &Event, now: i64) -> bool {
        let is_versioned = kind::is_replaceable(event.kind()) || kind::is_addressable(event.kind());
        self.rules.accept_replies
            && is_versioned
            && self.standing(&event.pubkey()) == Standing::Stranger
            && self.check_retention(event, now).is_ok()
    }

    /// Checks that a client has authenticated as an allowed author. The one-time key of a group message
    /// identifies nobody.
    fn check_group_message_sender(&self, keys: Option<&[PublicKey]>) -> Result<(), Refused> {
        let reason = match keys {
            Some(keys) if keys.iter().any(|key| self.standing(key) == Standing::Member) => return Ok(()),
            Some([]) => PrefixedReason::auth_required(SENDER_UNKNOWN),
            _ => PrefixedReason::blocked(
                "this relay accepts group messages only from authenticated allowed authors",
            ),
        };
        Err((Refusal::DeniedAuthor, reason))
    }

    /// Refuses an event that the relay would remove again, because a ban hides it or it is too old to keep.
    fn check_retention(&self, event: &Event, now: i64) -> Result<(), Refused> {
        match self.retention(event, event.owner(), now) {
            RetentionDecision::Kept => Ok(()),
            RetentionDecision::Hidden { .. } => Err((
                Refusal::DeniedEvent,
                PrefixedReason::blocked("this relay does not accept this event"),
            )),
            RetentionDecision::Outdated { days, .. } => {
                let age = now.saturating_sub(event.created_at()) / DAY;
                let detail =
                    format!("this event is {age} days old, and this relay keeps such events for {days} days");
                Err((Refusal::Retention, PrefixedReason::invalid(detail)))
            }
        }
    }
}
