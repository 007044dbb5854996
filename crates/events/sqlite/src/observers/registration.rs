//! A follower *registers* with a row in `esker_event_followers`, so that the writers of other processes wake it. The
//! row expires unless it is renewed.

use std::time::Duration;

use esker_db_sqlite::{Database, Error, Savepoint, rusqlite::Connection};

use super::Observers;

/// The time for which a follower's row is valid. The follower renews the row after half of that time.
const REGISTRATION_LIFETIME: Duration = Duration::from_hours(1);

impl Observers {
    /// Returns `true` if this handle has no row yet, or half of the row's lifetime has passed.
    pub(super) fn must_register(&self) -> bool {
        let registered_at = self.state().registered_at;
        let lifetime = REGISTRATION_LIFETIME.as_secs().cast_signed();
        registered_at.is_none_or(|time| self.clock.now().saturating_sub(time) >= lifetime / 2)
    }

    /// Tells other processes that this handle follows the log.
    pub(super) async fn register(&self, database: &Database) -> Result<(), Error> {
        let follower = self.follower_id;
        let now = self.clock.now();
        let until = now.saturating_add(REGISTRATION_LIFETIME.as_secs().cast_signed());
        let write_row = move |savepoint: &mut Savepoint<'_>| {
            let sql = savepoint.connection();
            sql.execute("DELETE FROM esker_event_followers WHERE until <= ?1", [now])?;
            let register = "INSERT OR REPLACE INTO esker_event_followers (follower, until) VALUES (?1, ?2)";
            sql.execute(register, [follower, until])?;
            Ok::<_, Error>(())
        };

        database.write(write_row).await?;
        self.state().registered_at = Some(now);
        Ok(())
    }

    /// Deletes this handle's row, if it has one. If that fails, the row expires.
    pub(super) async fn unregister(&self, database: &Database) {
        if self.state().registered_at.is_none() {
            return;
        }

        let follower = self.follower_id;
        let unregister = move |savepoint: &mut Savepoint<'_>| {
            let forget = "DELETE FROM esker_event_followers WHERE follower = ?1";
            savepoint.connection().execute(forget, [follower])?;
            Ok::<_, Error>(())
        };
        if let Err(error) = database.write(unregister).await {
            tracing::debug!(%error, "other processes write for this one for another hour");
        }
    }
}

/// Returns `true` if a handle other than `follower` has an unexpired registration.
pub(super) fn has_other_followers(sql: &Connection, follower: i64, now: i64) -> Result<bool, Error> {
    let others = "SELECT EXISTS (SELECT 1 FROM esker_event_followers WHERE follower <> ?1 AND until > ?2)";
    Ok(sql
        .prepare_cached(others)?
        .query_one([follower, now], |row| row.get(0))?)
}
