//! Finds the events of a filter that names them by id or by address, which needs no [plan](super::plan).

use esker_db_sqlite::{Error, rusqlite::params};
use esker_events_api::Address;
use esker_nostr::{Canonical, EventId, Filter, kind};

use super::{
    index_scan::{Cost, IndexEntry, Range},
    memtable_scan::{MemtableScan, Stale},
    plan::{MAX_COMBINED_KEYS, has_tags},
};
use crate::{
    damage,
    keys::{self, Key},
    tag_index::Row,
    view::View,
};

/// A filter with more addresses fills the memtable, which makes repeated queries cheaper.
const ADDRESSES_WITHOUT_MEMTABLE: usize = 8;

/// The events under the hash of an address.
pub(crate) const ADDRESSES: &str = "
    SELECT json, checksum, expires, esker_events.seq FROM esker_events_by_address JOIN esker_events USING (seq)
    WHERE address = ?1";

/// Finds the rows of a filter that names its events by id or by address, whatever their times. Returns `None` for any
/// other filter, and `Some(Err(Stale))` if the snapshot is too old for the memtable.
pub(crate) fn look_up(
    view: &View<'_>,
    filter: &Filter,
    cost: &mut Cost,
) -> Result<Option<Result<Vec<IndexEntry>, Stale>>, Error> {
    if let Some(ids) = &filter.ids {
        return by_ids(view, ids, cost).map(Some);
    }

    let addresses = Address::named_by(filter, most_addresses(filter))
        .or_else(|| addresses_without_memtable(view, filter));
    addresses
        .map(|addresses| by_addresses(view, &addresses, cost).map(Ok))
        .transpose()
}

/// The addresses of a few profiles or other replaceable events, while the memtable is incomplete. An app
/// reads these first, and filling the memtable takes much longer than opening the store.
fn addresses_without_memtable(view: &View<'_>, filter: &Filter) -> Option<Vec<Address>> {
    let is_replaceable = filter
        .kinds
        .as_ref()?
        .iter()
        .all(|kind| kind::is_replaceable(*kind));
    if !is_replaceable || has_tags(filter) || !view.is_memtable_behind() {
        return None;
    }
    // `named_by` needs a `#d` condition, and the address of a replaceable event has an empty `d`.
    Address::named_by(&filter.clone().tag('d', [""]), ADDRESSES_WITHOUT_MEMTABLE)
}

/// Finds the rows of ids: in the event cache, or else in the memtable and the file.
fn by_ids(
    view: &View<'_>,
    ids: &[EventId],
    cost: &mut Cost,
) -> Result<Result<Vec<IndexEntry>, Stale>, Error> {
    let mut found = Vec::new();
    let mut unknown = Vec::new();
    for &id in ids {
        match view.known_key(id) {
            Some(key) => found.push(key.into()),
            None => unknown.push(keys::id(id)),
        }
    }

    let Some(memtable) = MemtableScan::begin(view, unknown.clone(), None, Range::ALL, usize::MAX)? else {
        return Ok(Err(Stale));
    };
    found.extend(memtable.into_buffered());

    for tag in unknown {
        cost.statements += 1;
        let mut rows = view.segments()?.of_tag(Row::first_of(tag))?;
        while let Some(row) = rows.next()? {
            cost.rows += 1;
            found.push(row.into());
        }
    }
    Ok(Ok(found))
}

/// Finds the rows of the events with these addresses. It skips damaged events, and keeps the JSON of the others in the
/// view, so that the query need not read it again.
fn by_addresses(view: &View<'_>, addresses: &[Address], cost: &mut Cost) -> Result<Vec<IndexEntry>, Error> {
    let mut statement = view.sql.prepare_cached(ADDRESSES)?;
    let mut found = Vec::new();
    for address in addresses {
        cost.statements += 1;
        let mut rows = statement.query(params![view.secret.address(address)])?;
        while let Some(row) = rows.next()? {
            cost.rows += 1;
            cost.events += 1;

            // The index of addresses has neither time nor id, so the key comes from the event.
            let seq = row.get(3)?;
            if let Some(json) = damage::intact(row, seq, view.damage()) {
                found.push(Key::of(&Canonical::new(json), seq).into());
                view.keep_prefetched(seq, row, json);
            }
        }
    }
    Ok(found)
}

/// Returns the most addresses that are looked up for a filter: two for each author, within fixed bounds.
///
/// Apps ask for many articles with a list of authors and a list of `d` values. Few of those combinations exist, so
/// beyond this limit it is cheaper to scan the rows of the `d` values or of the authors.
fn most_addresses(filter: &Filter) -> usize {
    let authors = filter.authors.as_ref().map_or(0, |authors| authors.len());
    authors.saturating_mul(2).clamp(64, MAX_COMBINED_KEYS)
}
