//! The state of an open store: its database, its caches and its observers.

use std::{
    sync::{
        PoisonError, RwLock,
        atomic::{AtomicBool, AtomicI64},
    },
    time::Instant,
};

use esker_db_postgres::{Batcher, Database, Error};
use esker_events_api::{
    Change, Observer, Options, damage::Damage, keys::Secret, recent::Recent, versions::VersionRules,
};
use tokio::sync::Mutex;

use crate::{
    heads::HeadCache,
    queries::{RouteRequest, VersionRequest},
    replicas::Replicas,
    writing::WriteState,
};

/// The state that a store's writes and queries share.
pub(crate) struct SharedState {
    pub(crate) database: Database,
    /// The read replicas that queries may use.
    pub(crate) replicas: Replicas,
    pub(crate) options: Options,
    pub(crate) version_rules: VersionRules,
    pub(crate) secret: Secret,
    pub(crate) recent: Recent,
    /// The events that reads have found to be damaged.
    pub(crate) damage: Damage,
    /// The standbys that commits wait for have everything up to this offset (DB-27).
    pub(crate) replicated: AtomicI64,
    /// When the last commit of a change was confirmed.
    pub(crate) confirmed_at: RwLock<Option<Instant>>,
    /// The last offset whose loss in a fail-over was logged.
    pub(crate) reported_loss: AtomicI64,
    /// True once this process has learned that the store assigns audiences.
    pub(crate) has_audiences: AtomicBool,
    pub(crate) heads: HeadCache,
    /// Combines the concurrent reads of the store's version, with which queries validate cached heads.
    pub(crate) version_requests: Batcher<VersionRequest>,
    /// Combines the concurrent reads of the primary's state, with which queries choose a replica.
    pub(crate) route_requests: Batcher<RouteRequest>,
    /// Whether queries use the head cache. False without memory for it, and on a read-only server other than a standby.
    pub(crate) uses_heads: bool,
    /// Held by the query that brings the head cache up to date, so that others do not repeat its work.
    pub(crate) catching_up: Mutex<()>,
    pub(crate) observers: RwLock<Vec<Observer>>,
    pub(crate) writes: WriteState,
}

impl SharedState {
    pub(crate) fn new(
        database: Database,
        options: Options,
        secret: Secret,
        newest_offset: i64,
        is_read_only: bool,
    ) -> Self {
        // Heads get a quarter of the cache memory, and events the rest.
        let head_bytes = options.cached_bytes / 4;
        Self {
            recent: Recent::new(options.cached_bytes - head_bytes),
            damage: Damage::default(),
            replicated: AtomicI64::new(0),
            confirmed_at: RwLock::default(),
            reported_loss: AtomicI64::new(0),
            has_audiences: AtomicBool::new(false),
            heads: HeadCache::new(head_bytes, secret),
            version_requests: Batcher::new(&database),
            route_requests: Batcher::new(&database),
            uses_heads: head_bytes > 0 && (!is_read_only || database.is_standby()),
            catching_up: Mutex::default(),
            database,
            replicas: Replicas::default(),
            options,
            version_rules: VersionRules::default(),
            secret,
            observers: RwLock::default(),
            writes: WriteState::new(newest_offset),
        }
    }

    /// Fails if another store's tables have replaced these. This handle would compute wrong index keys.
    pub(crate) fn check_secret(&self, secret: &[u8]) -> Result<(), Error> {
        if <[u8; 16]>::try_from(secret).is_ok_and(|secret| self.secret == secret.into()) {
            return Ok(());
        }
        Err(Error::Damaged(
            "the store was replaced by another one; restart this process".to_owned(),
        ))
    }

    pub(crate) fn has_observers(&self) -> bool {
        let observers = self.observers.read();
        !observers.unwrap_or_else(PoisonError::into_inner).is_empty()
    }

    /// Applies the changes with offsets in `after + 1..=up_to` to the caches of events and heads.
    pub(crate) fn update_caches(&self, after: i64, up_to: i64, changes: &[Change]) {
        self.recent.keep_accepted(changes);
        self.heads.follow(after, up_to, changes);
    }

    pub(crate) fn call_observers(&self, changes: &[Change]) {
        if !changes.is_empty() {
            self.call_observers_with(changes);
        }
    }

    /// Calls the observers even without changes. An empty list tells them of a fail-over.
    pub(crate) fn call_observers_with(&self, changes: &[Change]) {
        for observer in self
            .observers
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .iter()
        {
            observer(changes);
        }
    }
}
