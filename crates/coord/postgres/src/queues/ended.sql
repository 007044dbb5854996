-- What remains of jobs that have ended: the serial keys of dead ones (CJ-64), and the notes about removed ones (CJ-63).
-- `AbsenceReason` in Rust explains the notes. Removals only insert them, so that none waits for another.

CREATE OR REPLACE FUNCTION {schema}.note_cancelled(job bigint) RETURNS void LANGUAGE plpgsql
AS $$ BEGIN INSERT INTO {schema}.removed_jobs VALUES ('cancelled', job) ON CONFLICT DO NOTHING; END $$;

-- Makes the ends of the jobs up to this id unknown.
CREATE OR REPLACE FUNCTION {schema}.forget_ends(last_id bigint) RETURNS void LANGUAGE plpgsql STRICT
AS $$ BEGIN INSERT INTO {schema}.removed_jobs VALUES ('unknown', last_id) ON CONFLICT DO NOTHING; END $$;

-- Follows the deletion of dead or kept jobs.
CREATE OR REPLACE FUNCTION {schema}.forget_jobs(jobs bigint[]) RETURNS void LANGUAGE plpgsql STRICT
AS $$
BEGIN
    PERFORM {schema}.forget_steps(jobs);
    INSERT INTO {schema}.removed_jobs SELECT 'deleted', unnest(jobs) ON CONFLICT DO NOTHING;
END $$;

-- Whether a job that is not stored may have ended in another way than by its success.
CREATE OR REPLACE FUNCTION {schema}.end_is_unclear(job bigint) RETURNS boolean LANGUAGE plpgsql
SET enable_seqscan = off SET lock_timeout = '100ms'
AS $$
BEGIN
    IF {schema}.queue_of(job) IS NOT NULL OR EXISTS (SELECT FROM {schema}.removed_jobs r WHERE r.cause = 'deleted' AND r.job_id = job)
        OR EXISTS (SELECT FROM {schema}.removed_jobs r WHERE r.cause = 'unknown' AND r.job_id >= job)
    THEN
        RETURN true;
    END IF;

    -- Only an insert notices a job whose transaction is still open. The exception undoes it.
    INSERT INTO {schema}.jobs (id, queue, priority, run_at, max_attempts, visibility_timeout_s, backoff_base_s, created_at, payload)
        VALUES (job, '', 0, 0, 1, 1, 1, 0, '');
    RAISE SQLSTATE 'ESK01';
EXCEPTION
    WHEN SQLSTATE 'ESK01' THEN RETURN false;
    WHEN lock_not_available OR unique_violation OR read_only_sql_transaction THEN RETURN true;
END $$;

-- Deletes up to `most` notes that are of no more use, and returns their number.
CREATE OR REPLACE FUNCTION {schema}.prune_removals(most bigint) RETURNS bigint LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    oldest bigint := {schema}.last_job_id() - 1000000;
    notes tid[] := ARRAY(SELECT r.ctid FROM {schema}.removed_jobs r
        WHERE r.cause = ANY ('{cancelled,deleted,unknown}') AND r.job_id < oldest LIMIT most FOR UPDATE SKIP LOCKED);
BEGIN
    IF notes <> '{}' THEN
        DELETE FROM {schema}.removed_jobs r WHERE r.ctid = ANY (notes);
    END IF;
    RETURN cardinality(notes);
END $$;

CREATE OR REPLACE FUNCTION {schema}.leave_held_key() RETURNS trigger LANGUAGE plpgsql
AS $$
BEGIN
    INSERT INTO {schema}.changed_keys (queue, serial_key, serial_limit) VALUES (OLD.queue, OLD.serial_key, 1);
    PERFORM {schema}.wake_own('queue:' || OLD.queue);
    RETURN NULL;
END $$;
DO $$
BEGIN
    IF {schema}.lacks_trigger('{schema}.dead_jobs', 'dead_jobs_leave_key') THEN
        CREATE TRIGGER dead_jobs_leave_key AFTER DELETE ON {schema}.dead_jobs
            FOR EACH ROW WHEN (OLD.holds_key) EXECUTE FUNCTION {schema}.leave_held_key();
    END IF;
END $$;
