
-- High-water marks of the job ids (see `admin/counters.sql`). Only the greatest `id` matters. `writer` lets two
-- transactions add the same mark without waiting for each other.
CREATE TABLE {schema}.job_id_marks (
    id bigint NOT NULL,
    writer uuid NOT NULL DEFAULT gen_random_uuid(),
    PRIMARY KEY (id, writer)
);

-- Roles keep working: they get the rights on the new table that they have on the live jobs.
DO $$
DECLARE
    granted record;
BEGIN
    FOR granted IN
        SELECT a.privilege_type, CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END AS role
        FROM pg_class c, aclexplode(c.relacl) a WHERE c.oid = '{schema}.jobs'::regclass
    LOOP
        EXECUTE format('GRANT %s ON {schema}.job_id_marks TO %s', granted.privilege_type, granted.role);
    END LOOP;
END $$;
