//! The *overview* of a tag, which tells with one look-up which kinds the tag's events have.

use esker_db_sqlite::Error;

use super::index_scan::Cost;
use crate::{
    tag_index::{
        self,
        heads::{CachedRow, top_of_rooms},
    },
    view::View,
};

/// The most rows of one kind that an overview lists. A kind with more rows is *frequent*.
const MAX_OVERVIEW_ROWS: usize = 8;
/// An overview with more kinds than this is not cached.
pub(crate) const USUAL_KINDS: usize = 64;

/// Returns the overview of a tag.
///
/// It lists all rows of each rare kind. Of a frequent kind it lists only the newest row in each half, with `has_more`
/// set. Returns `None` if the overview is not cached and the tag has more than `most` kinds.
pub(crate) fn overview(
    view: &View<'_>,
    tag: i64,
    most: usize,
    cost: &mut Cost,
) -> Result<Option<Vec<CachedRow>>, Error> {
    let segments = view.segments()?;
    if let Some(known) = view.heads().overview(&segments.shards, tag) {
        return Ok(Some(known));
    }

    let mut rows = segments.of_tag(tag_index::Row::first_of(tag))?;
    cost.statements += 1;

    let mut overview: Vec<CachedRow> = Vec::new();
    let mut kinds = 0;

    // The index in `overview` of the current kind's first row.
    let mut first_of_kind = 0;
    while let Some(row) = rows.next()? {
        cost.rows += 1;

        // The rows of one kind are adjacent, so a different kind begins a new group.
        if overview.last().is_none_or(|last| last.kind != row.kind) {
            if kinds == most {
                return Ok(None);
            }
            kinds += 1;
            first_of_kind = overview.len();
        }

        let listed = CachedRow {
            key: row.key,
            mark: row.mark,
            kind: row.kind,
            has_more: false,
        };
        overview.push(listed);

        // The kind is frequent if it has too many rows, or if its public half had (`has_more`). Keep only the first
        // row of each half. Then skip the rest of the current half: from a public row, seek to the kind's half of
        // rooms, and from there to the next kind.
        if overview.len() - first_of_kind > MAX_OVERVIEW_ROWS || overview[first_of_kind].has_more {
            let mut newest = overview.split_off(first_of_kind);
            newest.dedup_by_key(|row| row.is_public());
            overview.extend(newest.into_iter().map(|row| CachedRow {
                has_more: true,
                ..row
            }));
            rows.seek(if listed.is_public() {
                Some(tag_index::Row::highest(tag, row.kind, top_of_rooms()))
            } else {
                row.below_kind()
            });
        }
    }

    if kinds <= USUAL_KINDS {
        view.heads().keep_overview(&segments.shards, tag, &overview);
    }
    Ok(Some(overview))
}
