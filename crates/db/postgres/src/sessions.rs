//! Prepared statements, for a pool whose connections lead directly to the server.
//!
//! The server parses and plans a prepared statement once, not at each use. That is unsafe behind a
//! pooler, which may run the next statement in the session of another client, whose statements have
//! the same names.

use std::{
    collections::HashSet,
    hash::{BuildHasher as _, RandomState},
    sync::{Arc, Mutex, PoisonError},
};

use deadpool_postgres::ClientWrapper;
use tokio_postgres::{Client, Error, Row, Statement, types::Type};

use crate::{Database, connections::Parameter};

/// The most prepared statements that a session keeps. Each takes some 100 KB of the server's memory.
const MAX_PREPARED: usize = 64;

/// The most statement texts that are remembered, to recognise those that are used again.
const MAX_SEEN: usize = 4096;

/// Returns `true` if the handle's connections lead to a pooler.
pub fn is_behind_pooler(database: &Database) -> bool {
    database.shared().connections.is_behind_pooler()
}

/// Decides which statements a pool prepares. A pool behind a pooler has none.
#[derive(Clone, Default)]
pub(crate) struct StatementPreparer {
    hasher: RandomState,
    /// The hashes of the statement texts that any connection of the pool has used.
    seen: Arc<Mutex<HashSet<u64>>>,
}

/// A statement that can be run in one round trip.
pub(crate) enum ReadyStatement {
    Prepared(Statement),
    /// Sent as text, together with its parameters.
    Text(String),
}

impl StatementPreparer {
    /// Prepares a statement from its second use on. The first use sends the text, and so saves a round trip.
    pub(crate) async fn prepare(
        &self,
        client: &ClientWrapper,
        sql: String,
        parameters: &[Parameter<'_>],
    ) -> Result<ReadyStatement, Error> {
        if !self.has_seen(&sql) {
            return Ok(ReadyStatement::Text(sql));
        }
        Self::prepare_cached(client, &sql, parameters).await
    }

    /// Prepares a statement, unless the session has it already.
    pub(crate) async fn prepare_cached(
        client: &ClientWrapper,
        sql: &str,
        parameters: &[Parameter<'_>],
    ) -> Result<ReadyStatement, Error> {
        // A full cache starts over. The statements that are still in use are prepared again.
        if client.statement_cache.size() >= MAX_PREPARED {
            client.statement_cache.clear();
        }
        let types: Vec<Type> = parameters.iter().map(|(_, of)| of.clone()).collect();
        client
            .prepare_typed_cached(sql, &types)
            .await
            .map(ReadyStatement::Prepared)
    }

    /// Records a use of this statement, and returns `true` if it was used before.
    fn has_seen(&self, sql: &str) -> bool {
        let hash = self.hasher.hash_one(sql);
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        if seen.len() >= MAX_SEEN {
            seen.clear();
        }
        !seen.insert(hash)
    }
}

impl ReadyStatement {
    pub(crate) async fn run(&self, client: &Client, parameters: &[Parameter<'_>]) -> Result<Vec<Row>, Error> {
        match self {
            Self::Prepared(statement) => {
                let values: Vec<_> = parameters.iter().map(|(value, _)| *value).collect();
                client.query(statement, &values).await
            }
            Self::Text(sql) => client.query_typed(sql, parameters).await,
        }
    }
}
