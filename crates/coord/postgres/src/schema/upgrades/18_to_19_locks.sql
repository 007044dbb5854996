
-- The lines in which the waiters for locks take turns (see `locks/line.sql`).
CREATE TABLE {schema}.lock_waiters (
    name text COLLATE "C" NOT NULL,
    waiter bigint NOT NULL,
    ticket bigint NOT NULL,
    expires_at bigint NOT NULL,
    -- True from the moment a waiter of this line was overtaken, until this one's next request.
    is_absent boolean NOT NULL,
    PRIMARY KEY (name, waiter)
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000);
CREATE INDEX lock_waiters_line ON {schema}.lock_waiters (name, ticket);
CREATE INDEX lock_waiters_expiring ON {schema}.lock_waiters (expires_at);

-- Roles keep working: they get the rights on the lines that they have on the locks.
DO $$
DECLARE
    granted record;
BEGIN
    FOR granted IN
        SELECT a.privilege_type, CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END AS role
        FROM pg_class c, aclexplode(c.relacl) a WHERE c.oid = '{schema}.locks'::regclass
    LOOP
        EXECUTE format('GRANT %s ON {schema}.lock_waiters TO %s', granted.privilege_type, granted.role);
    END LOOP;
END $$;
