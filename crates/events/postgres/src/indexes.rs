//! Adds optional indexes, and builds them from the newest event back to the oldest (STORE-I01). On PostgreSQL, only
//! tags with long names are optional.
//!
//! The column `event_log.indexes` holds the [`IndexStates`]. They change only under the write lock, in the same
//! transaction as the index rows.

use esker_db_postgres::{Error, OpenTransaction};
use esker_events_api::{Indexes, indexes::IndexStates};
use tokio_postgres::types::Type;

use crate::{
    BY_INDEX,
    log::only_row,
    parameters::{Parameters, with},
    rows,
    shared::SharedState,
    writing::stored,
};

const READ: &str = "SELECT indexes, last_offset FROM {schema}.event_log";
const WRITE: &str = "UPDATE {schema}.event_log SET indexes = $1";
/// The next events to index: the newest ones up to the offset `$1`.
const UNBUILT: &str =
    "SELECT seq, json, checksum FROM {schema}.events WHERE seq <= $1 ORDER BY seq DESC LIMIT 500";

/// The states as a transaction sees them.
pub(crate) async fn read(transaction: &mut OpenTransaction) -> Result<IndexStates, Error> {
    Ok(IndexStates::parse(
        only_row(&transaction.query(READ, &[]).await?)?.get(0),
    ))
}

impl SharedState {
    /// The states and the newest offset, without a lock.
    async fn index_states(&self) -> Result<(IndexStates, i64), Error> {
        let rows = self.database.read(READ, &[]).await?;
        Ok((
            IndexStates::parse(only_row(&rows)?.get(0)),
            only_row(&rows)?.get(1),
        ))
    }

    /// Like [`index_states`](Self::index_states), but in a new transaction that excludes other writers.
    async fn lock_index_states(&self) -> Result<(OpenTransaction, IndexStates, i64), Error> {
        let mut transaction = self.database.begin_with(BY_INDEX).await?;
        let rows = transaction.query(&format!("{READ} FOR UPDATE"), &[]).await?;
        Ok((
            transaction,
            IndexStates::parse(only_row(&rows)?.get(0)),
            only_row(&rows)?.get(1),
        ))
    }

    /// Records which optional indexes are wanted. It builds nothing.
    pub(crate) async fn choose_indexes(&self, wanted: Indexes) -> Result<(), Error> {
        // The index of tags with their authors is not optional on PostgreSQL, so it has no state.
        let wanted = wanted.author_tags(false);

        // Most opens change nothing, and need not wait for the lock.
        let (states, newest) = self.index_states().await?;
        if states.with(&wanted, newest) != states {
            let (transaction, states, newest) = self.lock_index_states().await?;
            transaction
                .commit_with(WRITE, &[(&states.with(&wanted, newest).to_string(), Type::TEXT)])
                .await?;
        }
        Ok(())
    }

    /// Builds the missing rows of the optional indexes, for 500 events in each transaction.
    pub(crate) async fn complete_indexes(&self) -> Result<(), Error> {
        while self.index_states().await?.0.unbuilt() > 0 {
            let (mut transaction, before, _) = self.lock_index_states().await?;
            let found = transaction
                .query(UNBUILT, &[(&before.unbuilt(), Type::INT8)])
                .await?;
            let events = stored::events(&found, &self.damage)?;

            // This step indexes all events down to the oldest one found, so the states drop to the offset below it. If
            // none was found, they drop to 0, and the build is complete.
            let after = before.built_after(found.last().map_or(0, |row| row.get::<_, i64>(0) - 1));

            // Collect the index rows that each event has under the new states but not under the old. `false` leaves out
            // the extra row of a request to vanish, which does not depend on the states.
            let mut added = Vec::new();
            for (seq, event) in &events {
                let existing = rows::of(event, *seq, (self.secret, &before), false);
                added.extend(
                    rows::of(event, *seq, (self.secret, &after), false)
                        .into_iter()
                        .filter(|row| !existing.contains(row)),
                );
            }

            let mut parameters = Parameters::default();
            let parts = rows::insert(&added, &mut parameters);
            if !parts.is_empty() {
                transaction
                    .query(&format!("{} SELECT", with(&parts)), &parameters.list())
                    .await?;
            }
            transaction
                .commit_with(WRITE, &[(&after.to_string(), Type::TEXT)])
                .await?;
        }
        Ok(())
    }
}
