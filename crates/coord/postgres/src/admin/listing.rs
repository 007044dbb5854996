//! Lists and counts jobs across queues (CI-29).
//!
//! Each table of jobs is read through the narrowest index that the query has, and in the order of ids. The other filters only
//! test the rows that this finds, which `IS TRUE` ensures.

use std::{convert::Infallible, time::Duration};

use esker_coord_api::{JobCounts, JobList, JobListing, JobQuery, JobTable, ListedJob, MAX_SCANNED, Name};
use esker_db_postgres::{Database, Parameter, Planner};
use tokio_postgres::{Row, types::Type};

use crate::{
    Error,
    queues::job::{self, dead_columns, done_columns, first_value, live_columns},
    streams::MAX_BYTES,
};

/// Up to `$4` ids from the lists `$3` of the queue `$2`, or of all queues.
const SHORT_LIST: &str = "SELECT ARRAY(SELECT s.id FROM (SELECT {schema}.clock($1) AS now_s OFFSET 0) c, \
    (SELECT $2 AS name WHERE $2 IS NOT NULL UNION SELECT name FROM {schema}.queues WHERE $2 IS NULL) q, \
    unnest($3) list, {schema}.scan_jobs(c.now_s, q.name, list, $4) s LIMIT $4)";

/// Loads the jobs of `page`, each after its state, its queue, its end and its progress.
const LOAD: &str = concat!(
    "SELECT p.state, {schema}.job_progress(p.id), found.* FROM page p, LATERAL (SELECT j.queue, NULL::bigint, ",
    live_columns!(),
    " FROM {schema}.jobs j WHERE j.id = p.id UNION ALL SELECT d.queue, NULL, ",
    dead_columns!(),
    " FROM {schema}.dead_jobs d WHERE d.id = p.id UNION ALL SELECT d.queue, d.done_at, ",
    done_columns!(),
    " FROM {schema}.done_jobs d WHERE d.id = p.id LIMIT 1) found"
);

/// The tables that a query reads, each with its short list if it has one.
type Tables = Vec<(JobTable, Option<Vec<i64>>)>;

pub(crate) async fn list(database: &Database, query: &JobQuery) -> Result<JobListing, Error> {
    let mut tables = Tables::new();
    for table in JobTable::ALL {
        if !query.states_in(table).is_empty() {
            tables.push((table, short_list(database, query, table).await?));
        }
    }

    let states = JobTable::ALL.into_iter().flat_map(|table| query.states_in(table));
    let states: Vec<_> = states.map(JobList::as_str).collect();
    let short_ids: Vec<i64> = tables
        .iter()
        .flat_map(|(_, ids)| ids)
        .flatten()
        .copied()
        .collect();
    let now = database.now();
    let queue = query.queue.as_ref().map(Name::as_str);
    let read = async |sql: String, first: i64, last: i64, most: usize| {
        let most = i64::try_from(most).unwrap_or(i64::MAX);
        let parameters: [Parameter<'_>; 10] = [
            (&now, Type::INT8),
            (&query.tenant, Type::TEXT),
            (&query.key, Type::TEXT),
            (&queue, Type::TEXT),
            (&states, Type::TEXT_ARRAY),
            (&short_ids, Type::INT8_ARRAY),
            (&first, Type::INT8),
            (&last, Type::INT8),
            (&most, Type::INT8),
            (&MAX_BYTES, Type::INT8),
        ];
        match most {
            0 => Ok(Vec::new()),
            _ => {
                database
                    .read_planned(Planner::ByIndex, Duration::MAX, &sql, &parameters)
                    .await
            }
        }
    };

    let order = if query.is_oldest_first { "ASC" } else { "DESC" };
    let ids = query.ids();
    // The page ends with the job after the byte limit, which shows that another page follows.
    let page = format!(
        "WITH page AS (SELECT * FROM (SELECT id, state, \
                sum(bytes) OVER (ORDER BY id {order} ROWS BETWEEN UNBOUNDED PRECEDING AND 2 PRECEDING) AS bytes_before \
            FROM ({}) f ORDER BY id {order} LIMIT $9) s WHERE coalesce(bytes_before, 0) < $10) {LOAD}",
        select(query, &tables, order)
    );
    let count = format!(
        "SELECT state, count(*) FROM ({}) f GROUP BY state",
        select(query, &tables, "ASC")
    );
    let mut rows = read(page, *ids.start(), *ids.end(), query.wanted()).await?;
    let counted = read(
        count,
        i64::MIN,
        i64::MAX,
        if query.is_counted { MAX_SCANNED } else { 0 },
    )
    .await?;

    let state = |row: &Row| JobList::named(row.get(0)).expect("the statement gives such a state");
    let mut counts = JobCounts::default();
    for row in &counted {
        counts.add(state(row), row.get::<_, i64>(1).unsigned_abs());
    }
    let load = |row: Row| {
        Ok::<_, Infallible>(ListedJob {
            job: job::read(&row, 4, &Name::trusted(row.get::<_, &str>(2))),
            state: state(&row),
            done_at: row.get(3),
            progress: row.get(1),
        })
    };
    query.sort(&mut rows, |row| row.get(4));
    let Ok(listing) = query.page(rows, load, counts);
    Ok(listing)
}

/// Returns all ids that the query can select from a table, if the indexes of queues show that they are few.
async fn short_list(
    database: &Database,
    query: &JobQuery,
    table: JobTable,
) -> Result<Option<Vec<i64>>, Error> {
    let Some(most) = query.short_list(table) else {
        return Ok(None);
    };
    let lists: Vec<_> = query.states_in(table).into_iter().map(JobList::as_str).collect();
    let parameters = [
        (&database.now() as _, Type::INT8),
        (&query.queue.as_ref().map(Name::as_str) as _, Type::TEXT),
        (&lists as _, Type::TEXT_ARRAY),
        (&i64::try_from(most).expect("the limit is small") as _, Type::INT8),
    ];
    let rows = database
        .read_planned(Planner::ByIndex, Duration::MAX, SHORT_LIST, &parameters)
        .await?;
    let ids: Vec<i64> = first_value(&rows)?;
    Ok((ids.len() < most).then_some(ids))
}

/// The statement that selects the id, the state and the payload's size of up to `$9` jobs from each table.
fn select(query: &JobQuery, tables: &Tables, order: &str) -> String {
    let selects = tables.iter().map(|(table, short_list)| {
        let (name, state) = match table {
            JobTable::Live => (
                "jobs",
                "CASE WHEN token IS NOT NULL THEN 'running' \
                 WHEN run_at <= (SELECT {schema}.clock($1)) THEN 'ready' ELSE 'scheduled' END",
            ),
            JobTable::Dead => ("dead_jobs", "'dead'::text"),
            JobTable::Done => ("done_jobs", "'done'::text"),
        };
        let (tenant, unique_key) = match table {
            JobTable::Live => ("tenant", "coalesce(unique_key, former_key)"),
            _ => ("(options::json ->> 'tenant') COLLATE \"C\"", "unique_key"),
        };

        // Each condition with its order. A comparison of rows has only the index of this column and the id to use.
        let by = |column: &str, value: &str| {
            let bounds = format!("({column}, id) >= ({value}, $7) AND ({column}, id) <= ({value}, $8)");
            (format!("{bounds} AND {column} IS NOT NULL AND id <> 0"), format!("{column} {order}, id {order}"))
        };
        let sorted = |condition: &str| (format!("{condition} AND (id BETWEEN $7 AND $8) IS TRUE"), format!("id + 0 {order}"));
        let searches = match (&query.key, &query.tenant) {
            (Some(_), _) => {
                let (condition, unique_order) = by(unique_key, "$3");
                // The live jobs of a serial key have no index by id.
                let serial = if *table == JobTable::Live { sorted("serial_key = $3") } else { by("serial_key", "$3") };
                vec![serial, (format!("{condition} AND serial_key IS DISTINCT FROM $3"), unique_order)]
            }
            (None, Some(_)) => vec![by(tenant, "$2")],
            _ if short_list.is_some() => vec![sorted("id = ANY ($6)")],
            _ if *table == JobTable::Dead && query.queue.is_some() => vec![by("queue", "$4")],
            _ => vec![("id BETWEEN $7 AND $8".to_owned(), format!("id {order}"))],
        };

        let of_tenant = match (&query.key, &query.tenant) {
            (Some(_), Some(_)) => format!("{tenant} = $2 AND"),
            _ => String::new(),
        };
        let branches = searches.into_iter().map(|(condition, sort)| {
            format!(
                "(SELECT id, {state} AS state, octet_length(payload) AS bytes FROM {{schema}}.{name} WHERE {condition} \
                 AND ({of_tenant} queue = coalesce($4, queue) AND {state} = ANY ($5)) IS TRUE ORDER BY {sort} LIMIT $9)"
            )
        });
        let branches = branches.collect::<Vec<_>>().join(" UNION ALL ");
        format!("(SELECT * FROM ({branches}) b ORDER BY id {order} LIMIT $9)")
    });
    selects.collect::<Vec<_>>().join(" UNION ALL ")
}
