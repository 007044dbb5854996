
-- The tags of replaceable events, in place of two columns of `events` (see `lists.rs`). Its rows are small, so a count of followers
-- reads few pages.
CREATE TABLE {schema}.event_lists (
    seq bigint NOT NULL,
    time bigint NOT NULL,
    id_order bigint NOT NULL,
    kind int NOT NULL,
    -- Events that were stored before version 8 have none, and only the last 32 bits of each entry.
    pubkey bytea,
    -- The key of each tag, combined with the kind.
    entries bigint[] NOT NULL
);
-- Hashes cannot be compressed.
ALTER TABLE {schema}.event_lists ALTER entries SET STORAGE EXTERNAL;

-- The `||` makes the server fetch a long proof once, and not for each entry.
INSERT INTO {schema}.event_lists
SELECT seq, time, id_order, kind, substring(proof FOR 32), CASE WHEN proof IS NULL THEN lists ELSE ARRAY (
    SELECT (('x' || encode(substring(proof FROM 29 + 4 * place::int FOR 4), 'hex'))::bit(32)::bigint << 32) | (entry & 4294967295)
    FROM unnest(lists) WITH ORDINALITY u (entry, place)
) END FROM (
    SELECT seq, time, id_order, kind, lists, CASE WHEN length(list_proof) = 32 + 4 * cardinality(lists) THEN list_proof || '' END AS proof
    FROM {schema}.events WHERE lists IS NOT NULL AND (kind IN (0, 3) OR kind BETWEEN 10000 AND 19999) OFFSET 0
) e;

DROP FUNCTION IF EXISTS {schema}.events_with_list, {schema}.events_with_entry;
ALTER TABLE {schema}.events DROP lists, DROP list_proof;
ALTER TABLE {schema}.event_lists ADD PRIMARY KEY (seq), ADD FOREIGN KEY (seq) REFERENCES {schema}.events ON DELETE CASCADE;
CREATE INDEX event_lists_by_kind ON {schema}.event_lists (kind, time, id_order);
-- New entries wait in a part that each search reads, up to this number of KB.
CREATE INDEX event_lists_by_entry ON {schema}.event_lists USING gin (entries) WITH (gin_pending_list_limit = 1024);

-- Roles keep what they could do with events.
DO $$
DECLARE
    granted record;
BEGIN
    FOR granted IN SELECT a.privilege_type, CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END AS role
        FROM pg_class c, aclexplode(c.relacl) a WHERE c.oid = '{schema}.events'::regclass
    LOOP
        EXECUTE format('GRANT %s ON {schema}.event_lists, {schema}.damaged_events TO %s', granted.privilege_type, granted.role);
    END LOOP;
END $$;
