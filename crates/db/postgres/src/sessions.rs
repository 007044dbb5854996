//! Statements that the server keeps, where each connection has a session of its own there.
//!
//! The server then parses and plans a statement once, not at each use. A transaction pooler may run the next statement in the session of
//! another client, whose statements have the same names. So each connection marks its session when it begins, and looks for the
//! mark. Poolers refuse the mark or drop it.

use std::{
    collections::HashSet,
    hash::{BuildHasher as _, RandomState},
    sync::{Arc, Mutex, PoisonError},
};

use deadpool_postgres::ClientWrapper;
use tokio_postgres::{Client, Error, Row, Statement, types::Type};

use crate::{Database, connections::Parameter};

/// The statements that a session keeps. Each takes some 100 KB of the server's memory.
const KEPT: usize = 64;

/// The texts that are remembered, to recognise those that are used again.
const SEEN: usize = 4096;

/// Returns `true` if the handle's connections lead to a pooler.
pub fn is_behind_pooler(database: &Database) -> bool {
    database.shared().connections.is_behind_pooler()
}

/// The statements of a pool whose connections have sessions of their own.
#[derive(Clone, Default)]
pub(crate) struct Sessions {
    hasher: RandomState,
    seen: Arc<Mutex<HashSet<u64>>>,
}

/// A statement that one message can run.
pub(crate) enum Ready {
    Kept(Statement),
    Text(String),
}

impl Sessions {
    /// Prepares a statement that is used again. The first use takes one round trip, as without this.
    pub(crate) async fn prepare(
        &self,
        client: &ClientWrapper,
        sql: String,
        parameters: &[Parameter<'_>],
    ) -> Result<Ready, Error> {
        if !self.has_seen(&sql) {
            return Ok(Ready::Text(sql));
        }
        Self::keep(client, &sql, parameters).await
    }

    /// Prepares a statement, unless the session has it already.
    pub(crate) async fn keep(
        client: &ClientWrapper,
        sql: &str,
        parameters: &[Parameter<'_>],
    ) -> Result<Ready, Error> {
        if client.statement_cache.size() >= KEPT {
            client.statement_cache.clear();
        }
        let types: Vec<Type> = parameters.iter().map(|(_, of)| of.clone()).collect();
        client.prepare_typed_cached(sql, &types).await.map(Ready::Kept)
    }

    fn has_seen(&self, sql: &str) -> bool {
        let hash = self.hasher.hash_one(sql);
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        if seen.len() >= SEEN {
            seen.clear();
        }
        !seen.insert(hash)
    }
}

impl Ready {
    pub(crate) async fn run(&self, client: &Client, parameters: &[Parameter<'_>]) -> Result<Vec<Row>, Error> {
        match self {
            Self::Kept(statement) => {
                let values: Vec<_> = parameters.iter().map(|(value, _)| *value).collect();
                client.query(statement, &values).await
            }
            Self::Text(sql) => client.query_typed(sql, parameters).await,
        }
    }
}
