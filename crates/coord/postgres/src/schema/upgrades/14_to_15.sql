-- `options` is JSON with what claims do not search by: `JobExtras` for jobs, and the other `QueueSettings` for queues.
ALTER TABLE {schema}.jobs ADD options text, ADD tenant text COLLATE "C", ADD tenant_limit bigint;
ALTER TABLE {schema}.dead_jobs ADD options text;
ALTER TABLE {schema}.schedules ADD options text;
ALTER TABLE {schema}.queue_settings ADD options text;

-- A job in the state `tenant_waiting` has the place of its serial key, if it has one, but none of its tenant (CQ-16). A row of
-- `changed_keys` or `unsettled_keys` with the limit 0 and without a job names a tenant.
CREATE INDEX jobs_of_tenant ON {schema}.jobs (queue, state, tenant, run_at, id) WHERE tenant IS NOT NULL;
DROP INDEX {schema}.jobs_claimable_expiring, {schema}.jobs_without_turn, {schema}.jobs_last_of_key;
CREATE INDEX jobs_claimable_expiring ON {schema}.jobs (queue, expires_at)
    WHERE state IN ('pending', 'expired_claim', 'waiting', 'tenant_waiting') AND expires_at IS NOT NULL;
CREATE INDEX jobs_without_turn ON {schema}.jobs (queue, run_at, id)
    WHERE state = 'pending' AND (serial_key IS NOT NULL OR tenant IS NOT NULL) AND turn = 0;
CREATE INDEX jobs_last_of_key ON {schema}.jobs (queue, claim_expires_at)
    WHERE state = 'final_attempt' AND (serial_key IS NOT NULL OR tenant IS NOT NULL);

-- `Step` in Rust explains these.
ALTER TABLE {schema}.job_steps ADD answered_at bigint, ADD begin_order bigint, ADD answer_order bigint, ADD signal_order bigint,
    ADD timer text COLLATE "C", ADD is_unreadable boolean NOT NULL DEFAULT false;
-- The last report of the child.
ALTER TABLE {schema}.job_children ADD result bytea;

-- The done jobs of queues that keep them (CQ-17).
CREATE TABLE {schema}.done_jobs (
    id bigint PRIMARY KEY,
    queue text COLLATE "C" NOT NULL,
    done_at bigint NOT NULL,
    priority bigint NOT NULL,
    run_at bigint NOT NULL,
    attempts bigint NOT NULL,
    max_attempts bigint NOT NULL,
    visibility_timeout_s bigint NOT NULL,
    backoff_base_s bigint NOT NULL,
    created_at bigint NOT NULL,
    last_error text,
    unique_key text COLLATE "C",
    serial_key text COLLATE "C",
    serial_limit bigint,
    options text,
    payload bytea NOT NULL
);
CREATE INDEX done_jobs_age ON {schema}.done_jobs (queue, done_at, id);

-- What workers have done in each minute. A minute takes the slot of the same minute on earlier days.
CREATE TABLE {schema}.queue_activity (
    queue text COLLATE "C" NOT NULL,
    slot bigint NOT NULL,
    minute bigint NOT NULL,
    done bigint NOT NULL,
    failed bigint NOT NULL,
    longest_wait_s bigint NOT NULL,
    PRIMARY KEY (queue, slot)
) WITH (fillfactor = 70);

-- Roles keep working: they get the rights on the new tables that they have on the live jobs.
DO $$
DECLARE
    granted record;
BEGIN
    FOR granted IN SELECT a.privilege_type, CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END AS role
        FROM pg_class c, aclexplode(c.relacl) a WHERE c.oid = '{schema}.jobs'::regclass
    LOOP
        EXECUTE format('GRANT %s ON {schema}.done_jobs, {schema}.queue_activity TO %s', granted.privilege_type, granted.role);
    END LOOP;
END $$;

DROP FUNCTION IF EXISTS {schema}.enqueue, {schema}.step, {schema}.ended, {schema}.note_end;
