//! The settings of a relay's operators and its own key, which move along with its events (RELAY-14).

use std::{future::pending, iter::zip};

use esker_coord::{Location, WakeReceiver};
use esker_relay::internal::{RELAY_KEY, SETTINGS_STREAM, new_secret};

use crate::{
    config::Config,
    store::{self, Access, OpenStore, Purpose},
};

/// The changes that are read at once.
const PAGE: i64 = 1000;

/// Copies the stream of settings. Each change has the same offset in both stores.
pub(super) struct Settings {
    source: OpenStore,
    target: OpenStore,
    wakes: WakeReceiver,
    /// The offset up to which both streams are equal, or `None` if the target has changes of its own.
    equal_to: Option<i64>,
    has_same_key: bool,
}

impl Settings {
    pub(super) async fn open(config: &Config, to: &Location) -> anyhow::Result<Self> {
        let source = store::open(config, Purpose::Coordination, Access::Change).await?;
        let target = store::open_at(config, to, Purpose::Coordination, Access::Create).await?;
        let wakes = source.coordination()?.stream(SETTINGS_STREAM)?.listen().await?;
        let key = source.coordination()?.secret(RELAY_KEY, new_secret()).await?;
        let has_same_key = target.coordination()?.secret(RELAY_KEY, key.clone()).await? == key;
        if !has_same_key {
            eprintln!(
                "the relay's key was not copied because the destination store has another; to keep the relay's \
                 identity, copy to a new store"
            );
        }
        Ok(Self {
            has_same_key,
            source,
            target,
            wakes,
            equal_to: Some(0),
        })
    }

    /// Copies the changes that the target does not have yet.
    pub(super) async fn copy(&mut self) -> anyhow::Result<()> {
        let source = self.source.coordination()?.stream(SETTINGS_STREAM)?;
        let target = self.target.coordination()?.stream(SETTINGS_STREAM)?;
        while let Some(offset) = self.equal_to {
            let changes = source.read_since(offset, PAGE).await?;
            let Some(newest) = changes.last() else { break };
            let present = target.read_since(offset, PAGE).await?;
            if zip(&changes, &present).any(|(change, present)| change.payload != present.payload) {
                eprintln!(
                    "some bans and other settings were not copied because a relay has changed the settings \
                     in the destination store; add the missing ones there, or copy to a new store"
                );
                self.equal_to = None;
            } else if let Some(last) = present.last() {
                self.equal_to = Some(last.offset.min(newest.offset));
            } else {
                target
                    .publish_batch(changes.iter().map(|change| change.payload.clone()))
                    .await?;
                self.equal_to = Some(newest.offset);
            }
        }
        Ok(())
    }

    /// The number of the last change that both stores have.
    pub(super) fn equal_to(&self) -> i64 {
        self.equal_to.unwrap_or(0)
    }

    /// False if the key or changes of the source are left out.
    pub(super) fn are_copied(&self) -> bool {
        self.has_same_key && self.equal_to.is_some()
    }

    /// Returns when the source may have new changes.
    pub(super) async fn changed(&mut self) {
        if self.wakes.recv().await.is_none() {
            pending::<()>().await;
        }
    }

    pub(super) async fn close(self) {
        self.source.close().await;
        self.target.close().await;
    }
}
