//! Reads schedules (CD-11).

use crate::{Name, Result, ScheduleQuery, Store, StoredSchedule};

impl Store {
    /// Returns a page of schedules, ordered by name (CD-11). A page may be shorter than its limit if the payloads are
    /// large, so only an empty page marks the end.
    pub async fn schedules(&self, query: ScheduleQuery) -> Result<Vec<StoredSchedule>> {
        // No name has a control character, and PostgreSQL refuses some.
        if query.prefix.contains(char::is_control) {
            return Ok(Vec::new());
        }
        if !query.after.is_empty() {
            Name::new(&query.after)?;
        }
        self.engine.schedules(query).await
    }

    /// Looks up a schedule.
    pub async fn get_schedule(&self, name: &str) -> Result<Option<StoredSchedule>> {
        let query = ScheduleQuery::default().prefix(Name::new(name)?.as_str());
        let mut first = self.engine.schedules(query.limit(1)).await?;
        Ok(first.pop().filter(|schedule| schedule.name == name))
    }
}

/// Reads all pages of a query.
pub async fn all_schedules(store: &Store, query: ScheduleQuery) -> Result<Vec<StoredSchedule>> {
    let mut all = Vec::new();
    let mut query = query.limit(10_000);
    loop {
        let page = store.schedules(query.clone()).await?;
        let Some(last) = page.last() else { return Ok(all) };
        query = query.after(&last.name);
        all.extend(page);
    }
}
