//! Removes from the settings what they say about a key that has asked to vanish (RELAY-102).

use esker_nostr::PublicKey;

use super::{StoredSettings, Target};
use crate::settings::{Change, Subject};

impl StoredSettings {
    /// Forgets everything but a ban about a key.
    pub(super) fn forget(&mut self, key_hex: &str) {
        let Some(key) = PublicKey::from_hex(key_hex) else {
            return;
        };

        for Change { subject, entry, .. } in self.privileges(&key) {
            self.set(subject, &entry.into(), None);
        }
        self.membership_ends.set_until(key, None);
        self.membership_ends.forget_lapse(&key);

        // The history loses all the key's changes, except for a current ban.
        self.history.forget(Subject::Right, key_hex);
        match self.case_of(Target::Author(key)) {
            Some(ban) => self.history.forget_before(ban),
            None => self.history.forget(Subject::Author, key_hex),
        }

        let next = self.annex.as_ref().and_then(|annex| annex.without(key));
        self.annex = next.or(self.annex.take());
    }

    /// True if [`forget`](Self::forget) would remove anything about this key.
    pub(crate) fn mentions(&self, key: PublicKey) -> bool {
        let key_hex = key.to_string();
        self.privileged_keys.contains(&key)
            || self.membership_ends.mentions(&key)
            || self.history.mentions(Subject::Right, &key_hex)
            || match self.case_of(Target::Author(key)) {
                Some(ban) => self.history.has_anything_before(ban),
                None => self.history.mentions(Subject::Author, &key_hex),
            }
            || self
                .annex
                .as_ref()
                .is_some_and(|annex| annex.without(key).is_some())
    }
}
