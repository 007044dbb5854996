//! The operators' changes so far, and the work that they leave for the quarantine.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    hash::Hash,
    mem::replace,
    net::IpAddr,
    sync::Arc,
};

use esker_nostr::{EventId, PublicKey};
use ipnet::IpNet;

use super::{
    change::{self, Change, Operator, Record, Subject, Value},
    membership::{Entry, Membership},
    methods::{ADMIN, METHODS, MODERATOR},
};

/// The number of latest changes whose actions are listed, and can be undone. The stream has all.
const LISTED: usize = 1000;

/// What a change does to stored events. Each names a case of the quarantine, which is the offset of a ban.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// It moves them into the quarantine.
    Hide(i64),
    /// It brings them back.
    Restore(i64),
    /// It deletes them forever.
    Purge(i64),
}

/// A change that was made.
#[derive(Debug, Clone)]
pub(crate) struct Made {
    pub(crate) offset: i64,
    /// The offset of the first change that the same action has made.
    pub(crate) action: i64,
    pub(crate) change: Change,
    /// The setting before it.
    before: Option<Value>,
    /// The rights that went with a deleted role.
    dropped: Vec<String>,
    /// The end of the author's membership before it.
    pub(super) until: Option<i64>,
    /// The end of the membership that it has given.
    pub(crate) ends: Option<i64>,
    pub(crate) by: Operator,
    pub(crate) at: i64,
    pub(crate) effect: Option<Effect>,
    /// The number of events that the effect has reached, once it is carried out.
    pub(crate) events: Option<u64>,
}

impl Made {
    /// The changes that bring back what was there before.
    pub(crate) fn undoing(&self) -> Vec<Change> {
        let Change { subject, entry, .. } = &self.change;
        let given = Value::Allowed(String::new());
        let rights = self
            .dropped
            .iter()
            .map(|right| Change::new(Subject::Right, right, Some(given.clone())));
        [Change::new(*subject, entry, self.before.clone())]
            .into_iter()
            .chain(rights)
            .collect()
    }

    /// True if it has removed a member whose time is over, so that an undo would not last.
    pub(crate) fn has_lapsed(&self, now: i64) -> bool {
        self.change.value.is_none()
            && matches!(self.before, Some(Value::Allowed(_)))
            && self.until.is_some_and(|end| end <= now)
    }

    /// The words for what it did, to be followed by the entry.
    pub(crate) fn verb(&self) -> &'static str {
        match (self.change.subject, &self.change.value, &self.before) {
            (Subject::Quarantine, ..) => "purged",
            (Subject::Right, Some(_), _) => "granted",
            (Subject::Right, None, _) => "revoked",
            (Subject::Role, None, _) => "deleted",
            (_, Some(Value::Allowed(_)), _) => "allowed",
            (_, Some(Value::Denied(_)), _) => "banned",
            (_, Some(Value::Text(_)), _) => "set",
            (_, None, Some(Value::Denied(_))) => "lifted the ban on",
            (_, None, _) => "cleared the decision on",
        }
    }
}

/// A ban of an author or an event that no operator has lifted.
#[derive(Debug, Clone)]
pub(crate) struct Ban {
    pub(crate) target: Target,
    pub(super) by: Operator,
    /// The time at which it last moved events into the quarantine.
    pub(crate) held_at: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Target {
    Author(PublicKey),
    Event(EventId),
}

/// The permissions that a key has through its roles and methods.
#[derive(Debug, Clone, Default)]
pub(super) struct Rights {
    pub(super) is_admin: bool,
    pub(super) methods: Vec<&'static str>,
    /// True unless its only methods are those for invites, which a mere member may have.
    pub(super) operates: bool,
}

/// The settings after all changes up to an offset.
#[derive(Debug, Clone, Default)]
pub(crate) struct Stored {
    pub(crate) offset: i64,
    entries: BTreeMap<(Subject, String), Value>,
    // The same entries, parsed. True for allowed ones, false for denied ones.
    targets: HashMap<Target, bool>,
    kinds: HashMap<u16, bool>,
    addresses: HashMap<IpNet, bool>,
    /// The denied words.
    pub(super) words: Arc<[String]>,
    pub(super) rights: Arc<HashMap<PublicKey, Rights>>,
    /// The bans by their cases, and the case of each target. A case lasts from a ban until it is lifted.
    pub(crate) bans: BTreeMap<i64, Ban>,
    cases: HashMap<Target, i64>,
    /// The effects that are not carried out yet, by the offsets of their changes.
    pub(crate) pending: BTreeMap<i64, Effect>,
    /// The latest changes, from the oldest to the newest.
    pub(crate) made: VecDeque<Arc<Made>>,
    pub(crate) membership: Membership,
}

impl Stored {
    pub(crate) fn apply(&mut self, offset: i64, record: Record) {
        self.offset = offset;
        match record {
            Record::Change { change, by, at } => self.change(offset, change, by, at),
            Record::Done { change, events, at } => {
                if let Some(ban) = self.bans.get_mut(&change) {
                    ban.held_at = ban.held_at.max(at);
                }
                let made = self.made.iter_mut().rev().find(|made| made.offset == change);
                if let (Some(_), Some(made)) = (self.pending.remove(&change), made) {
                    Arc::make_mut(made).events = Some(events);
                }
            }
            Record::Together { changes } => {
                let mut first = None;
                for made in self.made.range_mut(self.made.len().saturating_sub(changes)..) {
                    Arc::make_mut(made).action = *first.get_or_insert(made.offset);
                }
            }
            Record::Members(entry) => {
                if let Entry::Until { key, at } = &entry
                    && let Some(made) = self
                        .made
                        .iter_mut()
                        .rfind(|made| made.change.subject == Subject::Author && made.change.entry == *key)
                    && matches!(made.change.value, Some(Value::Allowed(_)))
                {
                    Arc::make_mut(made).ends = Some(*at);
                }
                self.membership.apply(entry);
            }
            Record::Used { .. } | Record::KeyCreated => {}
        }
    }

    /// Drops old actions from the list, each as a whole. Call it between actions: only the last record of one tells where it began.
    pub(crate) fn forget_old_actions(&mut self) {
        if let Some(oldest) = self.made.iter().nth_back(LISTED - 1) {
            let old = self.made.partition_point(|made| made.action < oldest.action);
            self.made.drain(..old);
            self.made.shrink_to_fit();
        }
    }

    fn change(&mut self, offset: i64, change: Change, by: Operator, at: i64) {
        let key = (change.subject, change.entry.clone());
        let before = match &change.value {
            Some(value) => self.entries.insert(key, value.clone()),
            None => self.entries.remove(&key),
        };
        let is_allowed = change.value.as_ref().map(|_| !change.denies());
        let (entry, mut effect, mut dropped, mut until) = (&*change.entry, None, Vec::new(), None);
        // A later version may have entries that this one does not understand.
        match change.subject {
            Subject::Author | Subject::Event => {
                if let Some(target) = Target::of(&change) {
                    set(&mut self.targets, Some(target), is_allowed);
                    if let Target::Author(key) = target {
                        until = self.membership.until.get(&key).copied();
                        if is_allowed == Some(true) {
                            self.membership.until.remove(&key);
                        }
                    }
                    effect = self.ban_or_lift(
                        offset,
                        change.denies(),
                        Ban {
                            target,
                            by,
                            held_at: at,
                        },
                    );
                }
            }
            Subject::Kind => set(&mut self.kinds, change::kind(entry).ok(), is_allowed),
            Subject::Address => set(&mut self.addresses, change::network(entry).ok(), is_allowed),
            Subject::Quarantine => effect = entry.parse().ok().map(Effect::Purge),
            Subject::Role if change.value.is_none() => {
                // Nobody gets them again when another role is made with this id.
                let names_role = |(subject, right): &(Subject, String), _: &mut Value| {
                    *subject == Subject::Right && right.split(' ').any(|part| part == entry)
                };
                dropped.extend(
                    self.entries
                        .extract_if(.., names_role)
                        .map(|((_, right), _)| right),
                );
                self.collect_rights();
            }
            Subject::Right => self.collect_rights(),
            Subject::Word => {
                self.words = self
                    .entries(Subject::Word)
                    .filter(|(_, value)| matches!(value, Value::Denied(_)))
                    .map(|(word, _)| word.to_owned())
                    .collect();
            }
            Subject::Relay | Subject::Role => {}
        }
        self.pending.extend(effect.map(|effect| (offset, effect)));
        self.made.push_back(Arc::new(Made {
            offset,
            action: offset,
            change,
            before,
            dropped,
            until,
            ends: None,
            by,
            at,
            effect,
            events: None,
        }));
    }

    /// Opens or closes the case of a target. A second ban continues the case, and may reach further if it is an admin's.
    fn ban_or_lift(&mut self, offset: i64, denies: bool, ban: Ban) -> Option<Effect> {
        if !denies {
            let case = self.cases.remove(&ban.target)?;
            self.bans.remove(&case);
            return Some(Effect::Restore(case));
        }
        let case = *self.cases.entry(ban.target).or_insert(offset);
        let by = ban.by;
        let earlier = replace(&mut self.bans.entry(case).or_insert(ban).by, by);
        (case == offset || earlier != by).then_some(Effect::Hide(case))
    }

    fn collect_rights(&mut self) {
        let mut rights: HashMap<PublicKey, Rights> = HashMap::new();
        for (holder, right) in self.grants() {
            let Some(key) = PublicKey::from_hex(holder) else {
                continue;
            };
            let of_role = |name: &str| self.grants().any(|grant| grant == (right, name));
            let methods = METHODS.iter().filter(|(name, call)| match right {
                MODERATOR => call.is_of_moderators(),
                _ => call.can_be_given() && (right == *name || of_role(name)),
            });
            let rights = rights.entry(key).or_default();
            rights.is_admin |= right == ADMIN;
            for (name, call) in methods {
                rights.methods.push(name);
                rights.operates |= !call.is_for_invites();
            }
        }
        // A role without methods opens nothing.
        rights.retain(|_, rights| rights.is_admin || !rights.methods.is_empty());
        self.rights = Arc::new(rights);
    }

    /// Each key or role with a role or method that was given to it.
    pub(crate) fn grants(&self) -> impl Iterator<Item = (&str, &str)> {
        self.entries(Subject::Right)
            .filter_map(|(entry, _)| entry.split_once(' '))
    }

    /// The roles that exist, with a description.
    pub(crate) fn roles(&self) -> impl Iterator<Item = (&str, &str)> {
        let own = self.entries(Subject::Role).map(|(id, value)| (id, value.text()));
        [
            (MODERATOR, "moderates authors, events, words and IP addresses"),
            (ADMIN, "can do everything, including assigning roles"),
        ]
        .into_iter()
        .chain(own)
    }

    /// The change at an offset, if it is still listed.
    pub(crate) fn made_at(&self, offset: i64) -> Option<&Made> {
        let index = self.made.binary_search_by_key(&offset, |made| made.offset).ok()?;
        Some(&self.made[index])
    }

    /// The listed changes of an action.
    pub(crate) fn made_in(&self, action: i64) -> Vec<&Made> {
        let made = self.made.iter().map(|made| &**made);
        made.filter(|made| made.action == action).collect()
    }

    /// The changes of an action whose entries do not have their earlier settings back.
    pub(crate) fn not_undone(&self, action: i64) -> Vec<&Made> {
        let mut made = self.made_in(action);
        made.retain(|made| self.get(made.change.subject, &made.change.entry) != made.before.as_ref());
        made
    }

    /// The latest change of an entry.
    pub(crate) fn latest(&self, subject: Subject, entry: &str) -> Option<&Made> {
        let mut made = self.made.iter().rev().map(|made| &**made);
        made.find(|made| made.change.subject == subject && made.change.entry == entry)
    }

    /// The change at an offset, if it can be undone. The error says why it cannot.
    pub(crate) fn undoable(&self, offset: i64) -> Result<&Made, String> {
        let unknown = || format!("there is no change {offset} among the latest {LISTED}");
        let made = self.made_at(offset).ok_or_else(unknown)?;
        if made.change.subject == Subject::Quarantine {
            return Err(format!(
                "change {offset} deleted events forever, which cannot be undone"
            ));
        }
        match self.latest(made.change.subject, &made.change.entry) {
            Some(latest) if latest.offset != offset => Err(format!(
                "change {} has changed the same setting since; undo that one instead",
                latest.offset
            )),
            _ => Ok(made),
        }
    }

    /// The setting of an entry.
    pub(crate) fn get(&self, subject: Subject, entry: &str) -> Option<&Value> {
        self.entries.get(&(subject, entry.to_owned()))
    }

    /// The entries of a subject, in order.
    pub(crate) fn entries(&self, subject: Subject) -> impl Iterator<Item = (&str, &Value)> {
        let from = self.entries.range((subject, String::new())..);
        from.take_while(move |((of, _), _)| *of == subject)
            .map(|((_, entry), value)| (&**entry, value))
    }

    /// True for an allowed author or event, false for a banned one. `None` if no operator has decided about it.
    pub(crate) fn allows(&self, target: Target) -> Option<bool> {
        self.targets.get(&target).copied()
    }

    /// The authors whom operators have decided about.
    pub(super) fn authors(&self) -> impl Iterator<Item = PublicKey> {
        self.targets.keys().filter_map(|target| target.author())
    }

    /// As [`allows`](Self::allows), for a kind.
    pub(super) fn allows_kind(&self, kind: u16) -> Option<bool> {
        self.kinds.get(&kind).copied()
    }

    /// The kinds that operators have decided about.
    pub(super) fn kinds(&self) -> impl Iterator<Item = u16> {
        self.kinds.keys().copied()
    }

    /// The case of a banned author or event.
    pub(crate) fn case_of(&self, target: Target) -> Option<i64> {
        self.cases.get(&target).copied()
    }

    /// The case that a change means. A repeated ban means the one that it continues.
    pub(crate) fn case_of_change(&self, offset: i64) -> i64 {
        let ban = self.made_at(offset).filter(|made| made.change.denies());
        let case = ban.and_then(|ban| self.case_of(Target::of(&ban.change)?));
        case.map_or(offset, |case| case.min(offset))
    }

    /// True if a client at this address may not connect. The smallest network with the address decides.
    pub(crate) fn blocks(&self, address: IpAddr) -> bool {
        let networks = self
            .addresses
            .iter()
            .filter(|(network, _)| network.contains(&address));
        let smallest = networks.max_by_key(|(network, _)| network.prefix_len());
        smallest.is_some_and(|(_, is_allowed)| !is_allowed)
    }
}

impl Target {
    pub(crate) fn author(self) -> Option<PublicKey> {
        match self {
            Self::Author(key) => Some(key),
            Self::Event(_) => None,
        }
    }

    pub(crate) fn event(self) -> Option<EventId> {
        match self {
            Self::Author(_) => None,
            Self::Event(id) => Some(id),
        }
    }

    /// The author or event that a change is about.
    pub(crate) fn of(change: &Change) -> Option<Self> {
        match change.subject {
            Subject::Author => change::author(&change.entry).ok().map(Self::Author),
            Subject::Event => change::event(&change.entry).ok().map(Self::Event),
            _ => None,
        }
    }
}

fn set<K: Eq + Hash>(decided: &mut HashMap<K, bool>, entry: Option<K>, is_allowed: Option<bool>) {
    match (entry, is_allowed) {
        (Some(entry), Some(is_allowed)) => drop(decided.insert(entry, is_allowed)),
        (Some(entry), None) => drop(decided.remove(&entry)),
        (None, _) => {}
    }
}
