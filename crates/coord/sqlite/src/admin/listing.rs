//! Lists and counts jobs across queues (CI-29).
//!
//! Each table of jobs is read through the narrowest index that the query has, and in the order of ids. The other filters only
//! test the rows that this finds.

use esker_coord_api::{JobCounts, JobList, JobListing, JobQuery, JobTable, ListedJob, MAX_SCANNED, Name};
use rusqlite::{Connection, OptionalExtension, Row, ToSql, types::Type};
use serde_json::json;

use super::details;
use crate::{
    Error,
    queues::jobs::{DEAD, LIVE, find_queue, read_dead, read_live},
};

const QUEUES: &str = "SELECT name FROM esker_queues";
const QUEUE_NAME: &str = "SELECT name FROM esker_queues WHERE id = ?1";
const PROGRESS: &str = "SELECT progress FROM esker_job_reports WHERE job_id = ?1";

struct SelectedJob {
    id: i64,
    state: JobList,
    queue_id: i64,
}

pub(crate) fn list(conn: &Connection, query: &JobQuery, now: i64) -> Result<JobListing, Error> {
    let queue_id = match &query.queue {
        Some(queue) => match find_queue(conn, queue)? {
            None => return Ok(JobListing::default()),
            id => id,
        },
        None => None,
    };

    let mut counts = JobCounts::default();
    let mut found = Vec::new();
    for table in JobTable::ALL {
        let states = query.states_in(table);
        if states.is_empty() {
            continue;
        }
        let short_list = short_list(conn, query, table, now)?.map(|ids| json!(ids).to_string());
        let select = select(query, table, short_list.is_some());
        let states = json!(states.iter().map(|state| state.as_str()).collect::<Vec<_>>()).to_string();

        let read = |order: &str, first: i64, last: i64, most: usize| {
            let values: [(&str, &dyn ToSql); 8] = [
                (":tenant", &query.tenant),
                (":key", &query.key),
                (":queue", &queue_id),
                (":states", &states),
                (":short_list", &short_list),
                (":now", &now),
                (":first", &first),
                (":last", &last),
            ];
            let mut statement = conn.prepare_cached(&format!("{select} ORDER BY 1 {order}"))?;
            let used: Vec<_> = values
                .into_iter()
                .filter(|(name, _)| select.contains(name))
                .collect();
            let rows = statement.query_map(&used[..], read_selected)?;
            rows.take(most).collect::<rusqlite::Result<Vec<_>>>()
        };

        let order = if query.is_oldest_first { "ASC" } else { "DESC" };
        found.extend(read(
            order,
            *query.ids().start(),
            *query.ids().end(),
            query.wanted(),
        )?);
        if query.is_counted {
            for job in read("ASC", i64::MIN, i64::MAX, MAX_SCANNED)? {
                counts.add(job.state, 1);
            }
        }
    }

    query.sort(&mut found, |job| job.id);
    Ok(query.page(found, |job| load(conn, &job), counts)?)
}

/// Returns all ids that the query can select from a table, if the indexes of queues show that they are few.
fn short_list(
    conn: &Connection,
    query: &JobQuery,
    table: JobTable,
    now: i64,
) -> Result<Option<Vec<i64>>, Error> {
    let Some(most) = query.short_list(table) else {
        return Ok(None);
    };
    let queues: Vec<Name> = match &query.queue {
        Some(queue) => vec![queue.clone()],
        None => conn
            .prepare_cached(QUEUES)?
            .query_map([], |row| row.get::<_, String>(0).map(Name::trusted))?
            .collect::<Result<_, _>>()?,
    };

    let mut ids = Vec::new();
    for queue in &queues {
        for state in query.states_in(table) {
            let entries = details::entries(conn, queue, state, most - ids.len(), now)?;
            ids.extend(entries.into_iter().map(|(id, _)| id));
            if ids.len() == most {
                return Ok(None);
            }
        }
    }
    Ok(Some(ids))
}

/// The statement that selects the id, the state and the queue of a query's jobs in one table.
fn select(query: &JobQuery, table: JobTable, has_short_list: bool) -> String {
    let is_keyed = query.tenant.is_some() || query.key.is_some();
    let (state, name) = match table {
        JobTable::Live => (
            "iif(token IS NOT NULL, 'running', iif(j.run_at <= :now, 'ready', 'scheduled'))",
            "esker_jobs",
        ),
        JobTable::Dead => ("'dead'", "esker_dead_jobs"),
        JobTable::Done => ("'done'", "esker_done_jobs"),
    };
    let is_live = table == JobTable::Live;
    let id = if is_live && is_keyed { "job_id" } else { "j.id" };
    let unique_key = if is_live {
        "ifnull(unique_key, former_key)"
    } else {
        "unique_key"
    };

    // Each index with its condition. The live jobs of a serial key have no index by id, and are sorted.
    let by_serial = if is_live { "serial" } else { "by_serial" };
    let searches = match (&query.key, &query.tenant) {
        (Some(_), _) => vec![
            (by_serial, "serial_key = :key".to_owned()),
            (
                "by_unique",
                format!("{unique_key} = :key AND serial_key IS NOT :key"),
            ),
        ],
        (None, Some(_)) => vec![("by_tenant", "tenant = :tenant".to_owned())],
        _ if has_short_list => vec![(
            "",
            "j.id IN (SELECT value FROM json_each(:short_list))".to_owned(),
        )],
        _ if table == JobTable::Dead && query.queue.is_some() => {
            vec![("queue", "queue_id = :queue".to_owned())]
        }
        _ => vec![("", "true".to_owned())],
    };

    let of_tenant = if is_keyed {
        "AND (:tenant IS NULL OR tenant = :tenant)"
    } else {
        ""
    };
    let branches = searches.into_iter().map(|(index, condition)| {
        let from = match index {
            "" => format!("{name} j NOT INDEXED"),
            _ if is_live => format!("esker_job_keys INDEXED BY esker_job_keys_{index} CROSS JOIN {name} j ON id = job_id"),
            _ => format!("{name} j INDEXED BY {name}_{index}"),
        };
        format!(
            "SELECT {id}, {state}, j.queue_id FROM {from} WHERE {condition} AND {id} BETWEEN :first AND :last {of_tenant} \
             AND (:queue IS NULL OR j.queue_id = :queue) AND {state} IN (SELECT value FROM json_each(:states))"
        )
    });
    branches.collect::<Vec<_>>().join(" UNION ALL ")
}

fn read_selected(row: &Row<'_>) -> rusqlite::Result<SelectedJob> {
    let state = JobList::named(row.get_ref(1)?.as_str()?);
    Ok(SelectedJob {
        id: row.get(0)?,
        state: state.ok_or_else(|| rusqlite::Error::InvalidColumnType(1, "state".to_owned(), Type::Text))?,
        queue_id: row.get(2)?,
    })
}

fn load(
    conn: &Connection,
    &SelectedJob { id, state, queue_id }: &SelectedJob,
) -> rusqlite::Result<ListedJob> {
    let name: String = conn
        .prepare_cached(QUEUE_NAME)?
        .query_one([queue_id], |row| row.get(0))?;
    let queue = Name::trusted(name);
    let table = JobTable::of(state);
    let mut select = conn.prepare_cached(match table {
        JobTable::Live => LIVE,
        JobTable::Dead => DEAD,
        JobTable::Done => details::DONE,
    })?;
    let (job, done_at) = select.query_one([id, queue_id], |row| match table {
        JobTable::Live => Ok((read_live(row, &queue)?, None)),
        JobTable::Dead => Ok((read_dead(row, &queue)?, None)),
        JobTable::Done => Ok((read_dead(row, &queue)?, row.get("done_at")?)),
    })?;

    Ok(ListedJob {
        job,
        state,
        done_at,
        progress: conn
            .prepare_cached(PROGRESS)?
            .query_one([id], |row| row.get(0))
            .optional()?,
    })
}
