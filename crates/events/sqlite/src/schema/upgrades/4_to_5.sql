-- The indexes by author and by id become part of the tag index, whose writes are deferred.
--
-- Each slice gets only the rows up to the `seq` to which it is flushed. The store derives the later rows from the
-- events, as it does for tags.
--
-- SQLite cannot cast a blob to an integer, so `complete` decodes each slice's eight bytes from their hex digits.
-- `(key >> 57) + 64` is the slice of a key, and the expression on `id_order` is the index key of an id.
WITH RECURSIVE slice(number) AS (SELECT 0 UNION ALL SELECT number + 1 FROM slice WHERE number < 127),
digit(place) AS (SELECT 1 UNION ALL SELECT place + 1 FROM digit WHERE place < 16),
complete(slice, seq) AS MATERIALIZED (
    SELECT number, sum(instr('123456789ABCDEF', substr(hex(substr(slices, 8 * number + 1, 8)), place, 1)) << (64 - 4 * place))
    FROM esker_event_store, slice, digit GROUP BY number
)
INSERT INTO esker_events_by_tag (tag, kind, time, id_order, seq)
SELECT e.key, e.kind, e.time, e.id_order, e.seq FROM (
    SELECT author AS key, kind, time, id_order, seq FROM esker_events_by_author
    UNION ALL SELECT (id_order >> 4) - (15 << 59), kind, time, id_order, seq FROM esker_events_by_kind
) e JOIN complete ON complete.slice = (e.key >> 57) + 64 WHERE e.seq <= complete.seq ORDER BY e.key, e.kind, e.time, e.id_order;
DROP TABLE esker_events_by_author;
DROP TABLE esker_events_by_id;
