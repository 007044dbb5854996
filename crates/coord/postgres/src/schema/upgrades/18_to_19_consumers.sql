
-- The last failure of a consumer that a worker runs, as JSON. It counts while the consumer is at `saved_offset` (CS-15).
CREATE TABLE {schema}.consumer_failures (
    stream text COLLATE "C" NOT NULL,
    consumer text COLLATE "C" NOT NULL,
    saved_offset bigint NOT NULL,
    failure text NOT NULL,
    PRIMARY KEY (stream, consumer)
);

-- The streams that were deleted. Their rows in `streams` stay, so that no offset is used twice (CS-19).
CREATE TABLE {schema}.deleted_streams (
    name text COLLATE "C" PRIMARY KEY
);

-- Roles keep working: they get the rights on the new tables that they have on the consumers.
DO $$
DECLARE
    granted record;
BEGIN
    FOR granted IN
        SELECT a.privilege_type, CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END AS role
        FROM pg_class c, aclexplode(c.relacl) a WHERE c.oid = '{schema}.consumers'::regclass
    LOOP
        EXECUTE format('GRANT %s ON {schema}.consumer_failures, {schema}.deleted_streams TO %s',
            granted.privilege_type, granted.role);
    END LOOP;
END $$;
