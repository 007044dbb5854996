DROP FUNCTION IF EXISTS {schema}.claim(bigint, text[], text[], bigint[], bigint[], bigint, bigint, boolean[]);

-- Claims whose jobs were cancelled. A worker that has left the acknowledgement to another program cannot tell otherwise
-- why its job is gone (CJ-23). Later cancellations delete the rows of expired claims.
CREATE TABLE {schema}.cancelled_claims (
    job_id bigint NOT NULL,
    token bigint NOT NULL,
    expires_at bigint NOT NULL,
    PRIMARY KEY (job_id, token)
);
CREATE INDEX cancelled_claims_expiry ON {schema}.cancelled_claims (expires_at);

-- The latest report of each job that has made one (CJ-26). The end of a job leaves its row, so that an acknowledgement
-- neither pays for reports nor conflicts with them. Instead, each new row checks the next few in the random `sweep_order`,
-- and deletes those whose jobs are gone.
CREATE TABLE {schema}.job_reports (
    job_id bigint PRIMARY KEY,
    sweep_order double precision NOT NULL DEFAULT random(),
    progress text NOT NULL
) WITH (fillfactor = 70);
CREATE INDEX job_reports_sweep ON {schema}.job_reports (sweep_order);

-- The workers that have announced themselves (CI-12). `description` is `LiveWorker` in Rust, as JSON.
CREATE TABLE {schema}.workers (
    id bigint PRIMARY KEY,
    started_at bigint NOT NULL,
    seen_at bigint NOT NULL,
    description text NOT NULL
);

-- Roles keep working: they get the rights on the new tables that they have on the live jobs.
DO $$
DECLARE
    granted record;
BEGIN
    FOR granted IN SELECT a.privilege_type, CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END AS role
        FROM pg_class c, aclexplode(c.relacl) a WHERE c.oid = '{schema}.jobs'::regclass
    LOOP
        EXECUTE format('GRANT %s ON {schema}.cancelled_claims, {schema}.job_reports, {schema}.workers TO %s',
            granted.privilege_type, granted.role);
    END LOOP;
END $$;
