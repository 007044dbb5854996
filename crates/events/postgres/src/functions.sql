-- The newest events of a replaceable kind that have one of these tags in their lists, from a sort key on and not before a time.
--
-- The index gives them without an order. That is fast for up to 10,000. A tag with more is so frequent that a look at the newest events
-- finds enough, and `IS TRUE` keeps that look from using the index.
CREATE OR REPLACE FUNCTION {schema}.events_with_list(
    of_kind int, tags int[], from_time bigint, from_order bigint, since bigint, most bigint
) RETURNS TABLE (at bigint, id_order bigint, seq bigint) LANGUAGE plpgsql STABLE SET enable_bitmapscan = on AS $$
#variable_conflict use_column
DECLARE
    entries int[] := ARRAY (SELECT tag # of_kind FROM unnest(tags) tag);
BEGIN
    RETURN QUERY WITH found AS MATERIALIZED (
        SELECT e.time, e.id_order, e.seq FROM {schema}.events e WHERE e.lists && entries LIMIT 10001
    ), frequent AS MATERIALIZED (SELECT count(*) > 10000 AS is_so FROM found)
    (SELECT f.* FROM found f, frequent WHERE NOT is_so AND f.time >= since AND (f.time, f.id_order) <= (from_time, from_order)
        ORDER BY f.time DESC, f.id_order DESC LIMIT most)
    UNION ALL
    (SELECT e.time, e.id_order, e.seq FROM {schema}.events e
        WHERE (SELECT is_so FROM frequent) AND e.kind = of_kind AND (e.lists && entries) IS TRUE
            AND e.time >= since AND (e.time, e.id_order) <= (from_time, from_order)
        ORDER BY e.time DESC NULLS LAST, e.id_order DESC LIMIT most);
END $$;

-- All events of a replaceable kind that have an entry in their lists. Those that also have the rest of the tag's key have their author.
CREATE OR REPLACE FUNCTION {schema}.events_with_entry(entry int, rest bytea)
RETURNS TABLE (at bigint, id_order bigint, seq bigint, kind int, pubkey bytea)
LANGUAGE sql STABLE SET enable_bitmapscan = on SET work_mem = '32MB' AS $$
    SELECT e.time, e.id_order, e.seq, e.kind, CASE WHEN position(rest IN substring(e.list_proof FROM 33)) > 0 THEN substring(e.list_proof FOR 32) END
    FROM {schema}.events e WHERE e.lists && ARRAY[entry]
$$;
