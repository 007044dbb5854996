-- The two forms that a tag has in lists of a kind: whole, and with its last 32 bits.
CREATE OR REPLACE FUNCTION {schema}.list_entries(tag bigint, kind int) RETURNS bigint[] LANGUAGE sql IMMUTABLE AS $$
    SELECT ARRAY[tag # kind, ((tag # kind) << 32) >> 32]
$$;

-- The newest events of a replaceable kind that have one of these tags in their lists, from a sort key on and not before a time.
--
-- The index gives them without an order. That is fast for up to 10,000. A tag with more is so frequent that a look at the newest events
-- finds enough, and `IS TRUE` keeps that look from using the index.
CREATE OR REPLACE FUNCTION {schema}.events_with_list(
    of_kind int, tags bigint[], from_time bigint, from_order bigint, since bigint, most bigint
) RETURNS TABLE (at bigint, id_order bigint, seq bigint) LANGUAGE plpgsql STABLE SET enable_bitmapscan = on AS $$
#variable_conflict use_column
DECLARE
    wanted bigint[] := ARRAY (SELECT unnest({schema}.list_entries(tag, of_kind)) FROM unnest(tags) tag);
BEGIN
    RETURN QUERY WITH found AS MATERIALIZED (
        SELECT e.time, e.id_order, e.seq FROM {schema}.event_lists e WHERE e.entries && wanted LIMIT 10001
    ), frequent AS MATERIALIZED (SELECT count(*) > 10000 AS is_so FROM found)
    (SELECT f.* FROM found f, frequent WHERE NOT is_so AND f.time >= since AND (f.time, f.id_order) <= (from_time, from_order)
        ORDER BY f.time DESC, f.id_order DESC LIMIT most)
    UNION ALL
    (SELECT e.time, e.id_order, e.seq FROM {schema}.event_lists e
        WHERE (SELECT is_so FROM frequent) AND e.kind = of_kind AND (e.entries && wanted) IS TRUE
            AND e.time >= since AND (e.time, e.id_order) <= (from_time, from_order)
        ORDER BY e.time DESC, e.id_order DESC LIMIT most);
END $$;

-- All events that have a tag in lists of a kind. Those with a `pubkey` have the tag's whole key.
CREATE OR REPLACE FUNCTION {schema}.events_with_entry(tag bigint, of_kind int)
RETURNS TABLE (at bigint, id_order bigint, seq bigint, kind int, pubkey bytea)
LANGUAGE sql STABLE SET enable_bitmapscan = on SET work_mem = '32MB' AS $$
    SELECT e.time, e.id_order, e.seq, e.kind, e.pubkey FROM {schema}.event_lists e WHERE e.entries && {schema}.list_entries(tag, of_kind)
$$;

-- Logical replication copies no sequences, so a subscriber moves this one as the rows arrive (DB-32).
CREATE OR REPLACE FUNCTION {schema}.follow_quarantine_cursor() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM setval('{schema}.event_quarantine_cursor_seq', NEW.cursor)
        WHERE NEW.cursor > coalesce(pg_sequence_last_value('{schema}.event_quarantine_cursor_seq'), 0);
    RETURN NULL;
END $$;
CREATE OR REPLACE TRIGGER event_quarantine_follow AFTER INSERT OR UPDATE ON {schema}.event_quarantine
    FOR EACH ROW EXECUTE FUNCTION {schema}.follow_quarantine_cursor();
ALTER TABLE {schema}.event_quarantine ENABLE REPLICA TRIGGER event_quarantine_follow;
