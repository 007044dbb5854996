-- Looks up keys in a serializable transaction, so that only equal keys conflict (CX-22).
--
-- There a search in an index takes a predicate lock on a whole page, which conflicts with every insert into
-- that page. The search of `ON CONFLICT` takes none. So a probe inserts a dummy row, notes the row that is in
-- its way, and rolls back. That also releases its lock on that row.
--
-- A probe cannot tell if the row is locked or newer than the snapshot, or if the role may not update it. It
-- then fails, and the ordinary search follows. The code ESK01 is raised to roll back a block.

CREATE OR REPLACE FUNCTION {schema}.is_serializable() RETURNS boolean LANGUAGE sql STABLE
AS $$ SELECT current_setting('transaction_isolation') = 'serializable' $$;

-- The row of the job that has a unique key, or null. It runs with the settings of `take_key`.
CREATE OR REPLACE FUNCTION {schema}.probe_unique_key(queue_name text, key text) RETURNS tid LANGUAGE plpgsql
SET lock_timeout = '20ms'
AS $$
DECLARE
    began timestamptz := clock_timestamp();
    job_row tid;
BEGIN
    -- The state and the missing stamp keep the dummy out of the other indexes.
    INSERT INTO {schema}.jobs AS j (id, queue, unique_key, state, written_by, priority, run_at, max_attempts,
            visibility_timeout_s, backoff_base_s, created_at, payload)
        VALUES (-pg_backend_pid(), queue_name, key, '', NULL, 0, 0, 0, 0, 0, 0, '')
        ON CONFLICT (queue, unique_key) WHERE unique_key IS NOT NULL DO UPDATE SET attempts = 0
            WHERE set_config('esker.probed', j.ctid::text, true) IS NULL;
    IF NOT FOUND THEN
        job_row := current_setting('esker.probed');
    END IF;
    RAISE SQLSTATE 'ESK01';
EXCEPTION WHEN SQLSTATE 'ESK01' THEN
    RETURN job_row;
WHEN lock_not_available OR query_canceled OR serialization_failure OR insufficient_privilege THEN
    IF {schema}.is_cancellation(SQLSTATE, began) THEN
        RAISE;
    END IF;
    RETURN (SELECT j.ctid FROM {schema}.jobs j WHERE j.queue = queue_name AND j.unique_key = key);
END $$;

-- The row of an idempotency key, or null. It runs with the settings of `take_idempotency_keys`.
CREATE OR REPLACE FUNCTION {schema}.probe_idempotency_key(queue_name text, key text)
RETURNS {schema}.idempotency_keys LANGUAGE plpgsql SET lock_timeout = '20ms'
AS $$
DECLARE
    began timestamptz := clock_timestamp();
    stored {schema}.idempotency_keys;
BEGIN
    INSERT INTO {schema}.idempotency_keys AS k VALUES (queue_name, key, 0, 0, false, 0)
        ON CONFLICT (queue, idempotency_key) DO UPDATE SET job_id = 0
            WHERE set_config('esker.probed', k::text, true) IS NULL;
    IF NOT FOUND THEN
        stored := current_setting('esker.probed')::{schema}.idempotency_keys;
    END IF;
    RAISE SQLSTATE 'ESK01';
EXCEPTION WHEN SQLSTATE 'ESK01' THEN
    RETURN stored;
WHEN lock_not_available OR query_canceled OR serialization_failure OR insufficient_privilege THEN
    IF {schema}.is_cancellation(SQLSTATE, began) THEN
        RAISE;
    END IF;
    RETURN (SELECT k FROM {schema}.idempotency_keys k WHERE k.queue = queue_name AND k.idempotency_key = key);
END $$;

-- True if a probe was cancelled before its timeout. Later, the server can report the timeout itself as a
-- cancellation, if it grants the lock at the same moment.
CREATE OR REPLACE FUNCTION {schema}.is_cancellation(code text, began timestamptz) RETURNS boolean LANGUAGE sql
AS $$ SELECT code = '57014' AND clock_timestamp() < began + interval '20 ms' $$;

