//! Stores the access rules so that damage cannot lift one (RELAY-101).
//!
//! The record is saved twice, each time as a checksum and JSON. The first intact blob counts.

use std::collections::BTreeSet;

use esker_events_api::{Error, damage::checksum};
use serde::{Deserialize, Serialize};

use super::AccessRule;
use crate::{node::Node, settings::ReadLimits};

/// In the order of writing, so the second exists only if the first did.
pub(super) const BLOBS: [&str; 2] = ["relay.access", "relay.access.spare"];

/// The access rules as they are stored.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct RecordedAccess {
    /// The epoch of the change log in which the rules were in force. Any but the present epoch, and `None`, mark the
    /// rules of a backup.
    pub(super) epoch: Option<u64>,
    pub(super) rules: BTreeSet<AccessRule>,
    /// `None` if no relay has served the store, or the last one was 0.1.4.
    pub(super) limits: Option<ReadLimits>,
}

/// How badly the stored record is damaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RecordDamage {
    /// One copy is damaged or missing, and the other is intact.
    OneCopy,
    /// Neither copy is intact. The record may have had any limit, so the store is closed.
    Lost,
}

impl RecordedAccess {
    pub(super) async fn read(node: &Node) -> Result<Self, Error> {
        Ok(Self::read_checked(node).await?.0)
    }

    pub(super) async fn read_checked(node: &Node) -> Result<(Self, Option<RecordDamage>), Error> {
        let [first, spare] = BLOBS;
        // The spare is read first, or a concurrent first save would look like the loss of the other.
        let spare = node.store.log().state_of(spare.into()).await?;
        let first = node.store.log().state_of(first.into()).await?;

        let decoded = [first, spare].map(|blob| blob.as_deref().map(Self::decode));
        Ok(match decoded {
            [None, None] => (Self::default(), None),
            [Some(Some(record)), None | Some(Some(_))] => (record, None),
            [Some(Some(record)), _] | [_, Some(Some(record))] => (record, Some(RecordDamage::OneCopy)),
            _ => (Self::closed(), Some(RecordDamage::Lost)),
        })
    }

    pub(super) async fn save(&self, node: &Node) -> Result<(), Error> {
        let json = serde_json::to_vec(self).expect("the record is JSON");
        let blob = [&checksum(&json).to_be_bytes()[..], &json].concat();
        for name in BLOBS {
            node.store
                .log()
                .save_state(name.into(), Some(blob.clone()))
                .await?;
        }
        Ok(())
    }

    fn decode(blob: &[u8]) -> Option<Self> {
        let json = match blob.split_first_chunk() {
            Some((stored, json)) if i32::from_be_bytes(*stored) == checksum(json) => json,
            // Release 0.1.4 wrote no checksum. With a wrong one in front, the blob is not JSON.
            _ => blob,
        };
        serde_json::from_slice(json).ok()
    }

    fn closed() -> Self {
        Self {
            limits: Some(ReadLimits::closed()),
            ..Self::default()
        }
    }

    /// The recorded limits. Release 0.1.4 recorded only rules, from which the limits are then derived.
    pub(super) fn limits(&self) -> ReadLimits {
        let has = |rule| self.rules.contains(&rule);
        let private_kinds = self.rules.iter().filter_map(|rule| match rule {
            AccessRule::PrivateKind(kind) => Some(*kind),
            _ => None,
        });
        self.limits.clone().unwrap_or_else(|| ReadLimits {
            readers: has(AccessRule::AllowedReaders).then(Vec::new),
            limits_writers: has(AccessRule::AllowedWriters),
            kinds: has(AccessRule::ReadKinds).then(Vec::new),
            has_policy: has(AccessRule::ReadPlugin),
            private_kinds: private_kinds.collect(),
            has_rooms: false,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use esker_events_api::Options;
    use esker_events_memory::MemoryStore;

    use super::{
        super::{AccessState, inherit_access},
        *,
    };
    use crate::{
        node::Part as _,
        settings::{FixedSettings, Rules, Settings},
    };

    fn new_node() -> Arc<Node> {
        let store = Arc::new(MemoryStore::open(Options::default()));
        Node::in_memory(store, Settings::new(FixedSettings::default(), Rules::default()))
    }

    async fn put(node: &Node, name: &str, blob: Option<Vec<u8>>) {
        node.store.log().save_state(name.into(), blob).await.unwrap();
    }

    async fn settings_under(record: &str) -> Arc<Settings> {
        let node = new_node();
        put(&node, BLOBS[0], Some(record.into())).await;
        inherit_access(&node).await.unwrap();
        node.snapshot()
    }

    fn strict_record() -> RecordedAccess {
        let limits = ReadLimits {
            kinds: Some(vec![1, 9]),
            private_kinds: vec![44],
            has_rooms: true,
            ..ReadLimits::closed()
        };
        RecordedAccess {
            epoch: Some(7),
            rules: [AccessRule::AllowedReaders].into(),
            limits: Some(limits),
        }
    }

    /// Asserts that a check reports one problem, and that a repair ends it. Returns that problem's text.
    async fn check_and_repair(node: &Node) -> String {
        let found = AccessState.check(node, false).await.unwrap();
        assert_eq!((found.len(), found[0].is_repaired), (1, false));
        let repaired = AccessState.check(node, true).await.unwrap();
        assert_eq!((repaired.len(), repaired[0].is_repaired), (1, true));
        assert!(AccessState.check(node, false).await.unwrap().is_empty());
        repaired[0].text.clone()
    }

    #[tokio::test]
    async fn relay_231_the_record_of_the_last_release_keeps_its_limits() {
        let open = settings_under(r#"{"epoch":1,"rules":["allowed_writers"]}"#).await;
        assert!(!open.limits_readers() && !open.limits_writers() && open.unmet_limits().is_empty());

        let rules = r#"["allowed_readers","allowed_writers","read_kinds","read_plugin",{"private_kind":44}]"#;
        let closed = settings_under(&format!(r#"{{"epoch":1,"rules":{rules}}}"#)).await;
        assert!(closed.limits_readers() && closed.limits_writers());
        assert_eq!(closed.unmet_limits().len(), 3);
    }

    #[tokio::test]
    async fn relay_231_an_unreadable_record_closes_the_store() {
        assert!(settings_under(r#"{"epoch":1,"rul"#).await.limits_readers());
    }

    #[tokio::test]
    async fn relay_101_no_flipped_bit_changes_the_record_of_access_and_a_check_reports_each() {
        let node = new_node();
        strict_record().save(&node).await.unwrap();
        for name in BLOBS {
            let intact = node.store.log().state_of(name.into()).await.unwrap().unwrap();
            for bit in 0..intact.len() * 8 {
                let mut flipped = intact.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                put(&node, name, Some(flipped)).await;

                assert!(RecordedAccess::read(&node).await.unwrap() == strict_record());
                check_and_repair(&node).await;
                assert!(RecordedAccess::read(&node).await.unwrap() == strict_record());
            }
        }
    }

    #[tokio::test]
    async fn relay_101_the_spare_replaces_a_missing_record_of_access() {
        let node = new_node();
        assert!(AccessState.check(&node, false).await.unwrap().is_empty());
        strict_record().save(&node).await.unwrap();
        put(&node, BLOBS[0], None).await;

        assert!(RecordedAccess::read(&node).await.unwrap() == strict_record());
        check_and_repair(&node).await;

        // As after a crash between the two writes.
        put(&node, BLOBS[1], None).await;
        assert!(RecordedAccess::read(&node).await.unwrap() == strict_record());
        assert!(AccessState.check(&node, false).await.unwrap().is_empty());
    }

    #[tokio::test]
    async fn relay_101_a_repair_of_a_lost_record_of_access_keeps_the_store_closed_and_names_what_is_lost() {
        let node = new_node();
        for name in BLOBS {
            put(&node, name, Some("{".into())).await;
        }

        assert!(check_and_repair(&node).await.contains("private kinds"));
        inherit_access(&node).await.unwrap();
        assert!(node.snapshot().limits_readers());
    }
}
