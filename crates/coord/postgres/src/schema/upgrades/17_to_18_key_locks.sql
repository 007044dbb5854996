
-- The row locks for unique keys (see `queues/key_locks.sql`). No row is ever committed.
CREATE UNLOGGED TABLE {schema}.locked_keys (
    number bigint PRIMARY KEY
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000);

-- Roles that may write jobs may lock keys, and roles that may read jobs can still dump the schema.
DO $$
DECLARE
    granted record;
BEGIN
    FOR granted IN
        SELECT CASE a.privilege_type WHEN 'SELECT' THEN 'SELECT' ELSE 'SELECT, INSERT, DELETE' END AS rights,
            CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END AS role
        FROM pg_class c, aclexplode(c.relacl) a
        WHERE c.oid = '{schema}.jobs'::regclass AND a.privilege_type IN ('SELECT', 'INSERT', 'UPDATE')
    LOOP
        EXECUTE format('GRANT %s ON {schema}.locked_keys TO %s', granted.rights, granted.role);
    END LOOP;
END $$;
