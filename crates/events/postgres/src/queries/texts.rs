//! Fetches the JSON of a query's candidates, from the event cache or else from the server.

use std::collections::HashMap;

use bytes::Bytes;
use esker_db_postgres::Error;
use esker_events_api::{
    keys::Key,
    recent::{Recent, Stored},
};

use super::Source;
use crate::{parameters::Parameters, shared::SharedState};

/// Selects events by offset, but omits texts longer than `$2`. A running sum of the lengths would bound the
/// result exactly, but takes the server a third longer.
///
/// `Source::select` prepends `SELECT` and a column of its own, so `seq` is column 1. The length is column 2,
/// `expires` 3, the text 4 and its checksum 5.
pub(super) const TEXTS: &str = "seq, octet_length(json), expires, CASE WHEN octet_length(json) <= $2 THEN json END, checksum \
    FROM {schema}.events WHERE seq = ANY ($1)";

/// The first statement omits a text that is longer than this many times an equal share of the byte limit. A second
/// statement then fetches it.
const SLACK: usize = 4;

/// Fetches the texts of the keys in order, and may stop once it has `bytes`. An event that is damaged, or was
/// removed meanwhile, is `None`.
pub(super) async fn of(
    SharedState { recent, damage, .. }: &SharedState,
    source: &mut Source<'_>,
    keys: &[Key],
    bytes: usize,
) -> Result<Vec<Option<Stored>>, Error> {
    let mut texts = cached(recent, keys, bytes);
    let mut missing: Vec<usize> = (0..texts.len()).filter(|index| texts[*index].is_none()).collect();
    let mut longest = bytes.saturating_mul(SLACK) / missing.len().max(1);

    while !missing.is_empty() {
        let mut parameters = Parameters::default();
        parameters.bigints(missing.iter().map(|index| keys[*index].seq).collect());
        parameters.size(longest);
        let rows = source.select(TEXTS, &parameters).await?;
        let rows: HashMap<i64, _> = rows.iter().map(|row| (row.get(1), row)).collect();

        // The bytes of this statement's texts so far, including the omitted ones.
        let mut read = 0;
        for index in std::mem::take(&mut missing) {
            let Some(row) = rows.get(&keys[index].seq) else {
                continue;
            };
            match row.get::<_, Option<&[u8]>>(4) {
                // The text fails its checksum, so it stays `None`.
                Some(json)
                    if !damage.passes(keys[index].seq, json, row.get::<_, Option<i32>>(5).map(i64::from)) => {
                }
                Some(json) => {
                    let stored = Stored {
                        json: Bytes::copy_from_slice(json),
                        expires: row.get(3),
                    };
                    recent.keep_copy(keys[index], &stored.json, stored.expires);
                    texts[index] = Some(stored);
                }
                // The server omitted this text as too long.
                None if read < bytes => missing.push(index),
                // The earlier texts have reached `bytes`, so the result ends before this omitted one.
                None => {
                    texts.truncate(index);
                    break;
                }
            }
            read += usize::try_from(row.get::<_, i32>(2)).unwrap_or_default();
        }

        // The remaining texts have been counted against `bytes`, so they need no length limit.
        longest = usize::MAX;
    }
    Ok(texts)
}

/// Copies of the cached texts of the first keys: of all, or of enough to exceed `bytes`.
fn cached(recent: &Recent, keys: &[Key], bytes: usize) -> Vec<Option<Stored>> {
    let mut texts = Vec::with_capacity(keys.len());
    let mut copied = 0;
    for key in keys {
        let text = recent.get(*key);
        copied += text.as_ref().map_or(0, |text| text.json.len());
        texts.push(text);
        if copied > bytes {
            break;
        }
    }
    texts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn store_f17_a_page_copies_only_the_cached_texts_that_it_needs() {
        let recent = Recent::new(1 << 20);
        let keys = [1, 2, 3, 4, 5].map(|id_order| Key { id_order, ..Key::TOP });
        for key in &keys[1..] {
            recent.keep_copy(*key, &[0; 1_000], None);
        }
        let lengths = [0, 1_500, 9_000].map(|bytes| cached(&recent, &keys, bytes).len());
        assert_eq!(lengths, [2, 3, 5]);
    }
}
