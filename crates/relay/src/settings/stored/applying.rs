//! Applies the records of the settings' stream to the [`StoredSettings`].
//!
//! An operator's change sets an entry, and enters the history. A ban also opens a case, and lifting it closes that case.
//! The resulting [`Effect`] waits in `pending`. The leader's `Done` record ends the wait, and its `Deferred` record moves
//! the effect to `deferred`.

use std::{hash::Hash, sync::Arc};

use esker_nostr::PublicKey;
use rpds::HashTrieMapSync as HashMap;

use super::{Ban, Effect, Removal, Setting, StoredSettings, Target};
use crate::settings::{
    change::{self, Change, Operator, Subject, Value},
    history::AppliedChange,
    record::{MemberRecord, Record},
};

impl StoredSettings {
    /// Applies the record with this number.
    pub(crate) fn apply(&mut self, number: i64, record: Record) {
        self.number = number;
        match record {
            Record::Change { change, by, at } => {
                self.apply_change(AppliedChange::new(number, change, by, at));
            }
            Record::Together { changes } => self.history.join_into_action(changes),
            Record::Done {
                change,
                events,
                files,
                at,
            } => {
                if let Some(made) = self.history.get_mut(change).filter(|_| files > 0) {
                    made.files = files;
                }
                self.apply_done(change, events, at);
            }
            Record::Deferred { change, events } => self.apply_deferred(change, events),
            Record::Removal { cause, at } => {
                let removal = Removal {
                    cause,
                    open_since: Some(at),
                    quarantined_at: at,
                };
                self.removals.insert_mut(number, removal);
                self.add_removal_to_history(cause.entry(), Effect::Hide(number), at);
            }
            Record::Returned { case, events, at } => {
                if let Some(removal) = self.removals.get_mut(&case) {
                    removal.open_since = None;
                }
                self.add_removal_to_history(&format!("events of change {case}"), Effect::Restore(case), at);
                self.set_event_count(number, events);
            }
            Record::Members(MemberRecord::Other(record)) => {
                let next = self.annex.as_ref().and_then(|annex| annex.with(record));
                self.annex = next.or(self.annex.take());
            }
            Record::Members(record) => {
                if let MemberRecord::Until { key, at } = &record {
                    self.note_membership_end(key, *at);
                }
                self.membership_ends.apply(record);
            }
            Record::Vanished { key } => self.forget(&key),
            // An operator has given up an unreadable record.
            Record::Dropped { record } => drop(self.unreadable.remove_mut(&record)),
            Record::NoRoom(is_over) => self.is_over_size_limit = is_over,
            Record::SessionsRotated => self.session_rotation = number,
            Record::KeyRotated { former } => {
                if let Some(key) = PublicKey::from_hex(&former) {
                    self.former_keys.insert_mut(key);
                }
            }
            Record::Used { .. } | Record::KeyCreated => {}
        }
    }

    pub(crate) fn forget_old_actions(&mut self, now: i64, kept_secs: i64) {
        self.history.forget_old_actions(now, kept_secs);
    }

    fn add_removal_to_history(&mut self, entry: &str, effect: Effect, at: i64) {
        let change = Change::new(Subject::Removal, entry, None);
        let mut made = AppliedChange::new(self.number, change, Operator::Local, at);
        made.effect = Some(effect);
        self.history.push(entry.into(), made);
    }

    fn set_event_count(&mut self, change: i64, events: u64) {
        if let Some(made) = self.history.get_mut(change) {
            made.events = Some(events);
        }
    }

    /// Shows the end of a membership as part of the key's latest change in the history, if that has allowed the key.
    fn note_membership_end(&mut self, key: &str, end: i64) {
        if let Some(number) = self.history.latest(Subject::Author, key).map(|made| made.number)
            && let Some(made) = self.history.get_mut(number)
            && matches!(made.change.value, Some(Value::Allowed(_)))
        {
            made.membership_end = Some(end);
        }
    }

    /// Moves a change's effect from `pending` to `deferred`. A change that is not pending is an earlier ban, which has
    /// found more events to hide.
    fn apply_deferred(&mut self, change: i64, events: u64) {
        let effect = self.pending.get(&change).copied();
        self.deferred
            .insert_mut(change, effect.unwrap_or(Effect::Hide(change)));
        if self.pending.remove_mut(&change) {
            self.set_event_count(change, events);
        }
    }

    /// Applies a `Done` record: the effect of a change was carried out, or its case has got more events.
    fn apply_done(&mut self, change: i64, events: u64, at: i64) {
        // In the records of older releases, `at` is 0.
        if let Some(ban) = self.bans.get_mut(&change).filter(|_| at != 0) {
            ban.quarantined_at = at;
        }
        if let Some(removal) = self.removals.get_mut(&change) {
            removal.quarantined_at = at;
        }

        let was_pending = self.pending.remove_mut(&change);
        let was_deferred = self.deferred.remove_mut(&change);
        // In any other case, the record only renews a ban's `quarantined_at`.
        if was_pending || self.removals.contains_key(&change) || was_deferred && events > 0 {
            self.set_event_count(change, events);
        }
    }

    /// Applies an operator's change, and adds it to the history with all that is needed to undo it.
    fn apply_change(&mut self, mut made: AppliedChange) {
        let change = &made.change;
        let entry: Arc<str> = change.entry.as_str().into();
        made.value_before = self.get(change.subject, &entry).cloned();

        let target = Target::of(change);
        if let Some(Target::Author(key)) = target {
            // Allowing a key clears the end of its membership. If the new membership has an end, an `Until`
            // record follows.
            made.membership_end_before = self.membership_ends.until(&key);
            if matches!(change.value, Some(Value::Allowed(_))) {
                self.membership_ends.set_until(key, None);
            }
        }

        self.set(
            change.subject,
            &entry,
            change.value.clone().map(|value| Setting {
                value,
                changed_at: made.at,
            }),
        );

        made.effect = match (target, change.subject) {
            (Some(target), _) => self.ban_or_lift(target, &made),
            // The entry is the number of the case whose events are to be deleted.
            (_, Subject::Quarantine) => entry.parse().ok().map(Effect::Purge),
            _ => None,
        };

        if change.subject == Subject::Role && change.value.is_none() {
            // A deleted role takes its grants with it, so that a new role with the same id has none.
            let rights = self.entries(Subject::Right).map(|(right, _)| right);
            let of_role = rights.filter(|right| right.split(' ').any(|part| *part == *entry));
            made.dropped_rights = of_role.map(str::to_owned).collect();
            for right in &made.dropped_rights {
                self.set(Subject::Right, &right.as_str().into(), None);
            }
        }

        if let Some(effect) = made.effect {
            self.pending.insert_mut(made.number, effect);
        }
        self.history.push(entry, made);
    }

    /// Sets an entry and its parsed forms. An entry that cannot be parsed is kept, because a later release
    /// may have written it.
    pub(super) fn set(&mut self, subject: Subject, entry: &Arc<str>, setting: Option<Setting>) {
        let is_allowed = setting
            .as_ref()
            .map(|setting| !matches!(setting.value, Value::Denied(_)));
        match setting {
            Some(setting) => self.entries[subject as usize].insert_mut(Arc::clone(entry), setting),
            None => drop(self.entries[subject as usize].remove_mut(entry)),
        }

        match subject {
            Subject::Author | Subject::Event => {
                set_parsed(&mut self.targets, Target::named(subject, entry), is_allowed);
            }
            Subject::Kind => set_parsed(&mut self.kinds, change::kind(entry).ok(), is_allowed),
            Subject::Address => set_parsed(&mut self.addresses, change::network(entry).ok(), is_allowed),
            Subject::Right => {
                let (holder, right) = entry.split_once(' ').unwrap_or_default();
                self.grants.set(holder, right, is_allowed.is_some());
            }
            Subject::Word if is_allowed == Some(false) => self.denied_words.insert_mut(entry.to_string()),
            Subject::Word => drop(self.denied_words.remove_mut(&**entry)),
            Subject::Relay | Subject::Role | Subject::Quarantine | Subject::Removal => {}
        }

        // A new decision about a key discards its lapsed membership, which could otherwise be brought back.
        if let Some(key) = change::key_of(subject, entry) {
            self.membership_ends.forget_lapse(&key);
            if self.allows(Target::Author(key)) == Some(true) || self.grants.of(&key).next().is_some() {
                self.privileged_keys.insert_mut(key);
            } else {
                self.privileged_keys.remove_mut(&key);
            }
        }
    }

    /// Opens the target's case for a ban, or closes it for any other change. Returns the effect on stored events.
    ///
    /// A repeated ban continues the existing case. It is carried out again only if a different operator made it,
    /// because only an admin's ban also hides the events of operators.
    fn ban_or_lift(&mut self, target: Target, made: &AppliedChange) -> Option<Effect> {
        let known = self.case_of(target);
        if !made.change.denies() {
            self.case_by_target.remove_mut(&target);
            self.bans.remove_mut(&known?);
            return known.map(Effect::Restore);
        }

        if let Some(ban) = known.and_then(|case| self.bans.get_mut(&case)) {
            let earlier = std::mem::replace(&mut ban.by, made.by);
            return known.filter(|_| earlier != made.by).map(Effect::Hide);
        }

        let ban = Ban {
            target,
            by: made.by,
            quarantined_at: made.at,
        };
        self.case_by_target.insert_mut(target, made.number);
        self.bans.insert_mut(made.number, ban);
        Some(Effect::Hide(made.number))
    }
}

/// Sets or clears the parsed form of an entry. `entry` is `None` if it cannot be parsed.
fn set_parsed<K: Eq + Hash>(decided: &mut HashMap<K, bool>, entry: Option<K>, is_allowed: Option<bool>) {
    match (entry, is_allowed) {
        (Some(entry), Some(is_allowed)) => decided.insert_mut(entry, is_allowed),
        (Some(entry), None) => drop(decided.remove_mut(&entry)),
        (None, _) => {}
    }
}
