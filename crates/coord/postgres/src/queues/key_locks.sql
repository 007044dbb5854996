-- Locks unique keys until the end of a transaction (CJ-37). The index `jobs_unique` keeps the keys unique.
-- These locks keep batches from deadlocking, and tell a caller whether it would have to wait (CT-06).
--
-- A transaction takes advisory locks for its first 64 keys, because those write nothing. The server has room
-- for only some thousand of them, so further keys get row locks in the table `locked_keys`. Two rules make
-- the two kinds exclude each other:
--
-- 1. A transaction that relies on row locks first shares an advisory lock, the flag. It then waits for those
--    who hold advisory locks on its keys.
-- 2. A transaction that has taken advisory locks checks the flag. If that is held, it takes row locks too.
--
-- Only a rollback releases a transaction's lock early. The code ESK01 is raised to roll back a block.

-- The lock numbers of unique keys. All callers lock them in this order, so they do not deadlock.
CREATE OR REPLACE FUNCTION {schema}.key_locks(queue_names text[], job_queues int[], keys text[])
RETURNS SETOF bigint LANGUAGE sql STABLE
AS $$
    SELECT DISTINCT
        hashtextextended('{schema}' || E'\n' || queue_names[k.queue] || E'\n' || k.key, 1) AS number
    FROM unnest(job_queues, keys) AS k (queue, key) WHERE k.key IS NOT NULL ORDER BY number
$$;

-- True if another transaction holds an advisory lock. The server handles no cancellation between the two
-- calls of this expression, so the session never keeps the lock.
CREATE OR REPLACE FUNCTION {schema}.is_locked(number bigint) RETURNS boolean LANGUAGE sql
AS $$ SELECT CASE WHEN pg_try_advisory_lock(number) THEN NOT pg_advisory_unlock(number) ELSE true END $$;

-- Waits until an advisory lock is free, and does not keep it.
CREATE OR REPLACE FUNCTION {schema}.wait_until_unlocked(number bigint) RETURNS void LANGUAGE plpgsql
AS $$
BEGIN
    PERFORM pg_advisory_xact_lock(number);
    RAISE SQLSTATE 'ESK01';
EXCEPTION WHEN SQLSTATE 'ESK01' THEN
    RETURN;
END $$;

-- Takes row locks. An insert waits for an open transaction that has inserted the same number, even if that
-- transaction has deleted its row again. It then succeeds at every isolation level.
--
-- The rows stay until the commit, so a transaction that repeats a key adds no second one. Each insert would
-- read all the earlier rows of its number.
CREATE OR REPLACE FUNCTION {schema}.lock_key_rows(numbers bigint[]) RETURNS void LANGUAGE plpgsql
SET jit = off SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    INSERT INTO {schema}.locked_keys SELECT unnest(numbers) ON CONFLICT DO NOTHING;
END $$;

-- The role that commits may have fewer rights than the function that enqueued.
CREATE OR REPLACE FUNCTION {schema}.delete_key_row() RETURNS trigger LANGUAGE plpgsql
SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off
SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    DELETE FROM {schema}.locked_keys k WHERE k.ctid = NEW.ctid;
    RETURN NULL;
END $$;
DO $$
BEGIN
    IF {schema}.lacks_trigger('{schema}.locked_keys', 'locked_keys_delete') THEN
        CREATE CONSTRAINT TRIGGER locked_keys_delete AFTER INSERT ON {schema}.locked_keys
            DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION {schema}.delete_key_row();
        ALTER TABLE {schema}.locked_keys ENABLE ALWAYS TRIGGER locked_keys_delete;
    END IF;
END $$;

-- Takes all of the row locks or none. An insert has no NOWAIT, so a short timeout stands in for it.
CREATE OR REPLACE FUNCTION {schema}.try_key_rows(numbers bigint[]) RETURNS boolean LANGUAGE plpgsql
SET lock_timeout = '20ms'
AS $$
BEGIN
    PERFORM {schema}.lock_key_rows(numbers);
    RETURN true;
-- The server can report a timeout as a cancellation if it grants the lock at the same moment.
EXCEPTION WHEN lock_not_available OR query_canceled THEN
    RETURN false;
END $$;

-- Locks keys by rule 2, all or none. It never waits for a row lock, whose holder may ask for the same key
-- again and would then wait for this advisory lock.
CREATE OR REPLACE FUNCTION {schema}.lock_few_keys(numbers bigint[], flag bigint, waits boolean)
RETURNS boolean LANGUAGE plpgsql
AS $$
DECLARE
    number bigint;
BEGIN
    FOREACH number IN ARRAY numbers LOOP
        CONTINUE WHEN pg_try_advisory_xact_lock(number);
        IF NOT waits THEN
            RAISE SQLSTATE 'ESK01';
        END IF;
        PERFORM pg_advisory_xact_lock(number);
    END LOOP;

    IF {schema}.is_locked(flag) THEN
        IF NOT {schema}.try_key_rows(numbers) THEN
            RAISE SQLSTATE 'ESK01';
        END IF;
    END IF;
    RETURN true;
EXCEPTION WHEN SQLSTATE 'ESK01' THEN
    RETURN false;
END $$;

-- Locks keys by rule 1, all or none.
CREATE OR REPLACE FUNCTION {schema}.lock_many_keys(numbers bigint[], flag bigint, waits boolean)
RETURNS boolean LANGUAGE plpgsql
AS $$
DECLARE
    number bigint;
BEGIN
    PERFORM pg_advisory_xact_lock_shared(flag);
    FOREACH number IN ARRAY numbers LOOP
        CONTINUE WHEN NOT {schema}.is_locked(number);
        IF NOT waits THEN
            RETURN false;
        END IF;
        PERFORM {schema}.wait_until_unlocked(number);
    END LOOP;

    IF NOT waits THEN
        RETURN {schema}.try_key_rows(numbers);
    END IF;
    PERFORM {schema}.lock_key_rows(numbers);
    RETURN true;
END $$;

-- A number that was stored with `set_config`, or 0. A rollback undoes such a setting along with the locks.
CREATE OR REPLACE FUNCTION {schema}.remembered(setting text) RETURNS bigint LANGUAGE sql
AS $$ SELECT coalesce(nullif(current_setting(setting, true), '')::bigint, 0) $$;

-- Locks unique keys. Unless it `waits`, it returns false if another transaction has locked any of them.
CREATE OR REPLACE FUNCTION {schema}.lock_keys(
    queue_names text[], job_queues int[], keys text[], waits boolean
) RETURNS boolean LANGUAGE plpgsql SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    flag bigint := hashtextextended('{schema}.locked_keys', 1);
    numbers bigint[] := ARRAY(SELECT * FROM {schema}.key_locks(queue_names, job_queues, keys));
    digest bigint := hashtextextended(numbers::text, 0);
    key_count bigint := {schema}.remembered('esker.locked_keys') + cardinality(numbers);
    has_locks boolean := false;
BEGIN
    -- An enqueue asks again for the keys that `try_keys` has just locked.
    IF digest = {schema}.remembered('esker.last_locked_keys') THEN
        RETURN true;
    END IF;

    IF key_count <= 64 THEN
        has_locks := {schema}.lock_few_keys(numbers, flag, waits);
    END IF;
    IF NOT has_locks AND (waits OR key_count > 64) THEN
        has_locks := {schema}.lock_many_keys(numbers, flag, waits);
    END IF;

    IF has_locks THEN
        PERFORM set_config('esker.locked_keys', key_count::text, true),
            set_config('esker.last_locked_keys', digest::text, true);
    END IF;
    RETURN has_locks;
END $$;

CREATE OR REPLACE FUNCTION {schema}.try_keys(queue_names text[], job_queues int[], keys text[])
RETURNS boolean LANGUAGE sql
AS $$ SELECT {schema}.lock_keys(queue_names, job_queues, keys, false) $$;

-- Locks unique keys of one queue before a change to many jobs, so that it cannot deadlock with a batch (CJ-56).
CREATE OR REPLACE FUNCTION {schema}.lock_queue_keys(queue_name text, keys text[]) RETURNS void LANGUAGE sql
AS $$ SELECT {schema}.lock_keys(ARRAY[queue_name], array_fill(1, ARRAY[cardinality(keys)]), keys, true)
    WHERE keys <> '{}' $$;

-- The same for the keys of live jobs. An enqueue locks no job with a valid claim, and the transaction that
-- ends such a job may enqueue its key next, so those keys stay free.
CREATE OR REPLACE FUNCTION {schema}.lock_keys_of_jobs(now_s bigint, queue_name text, ids bigint[])
RETURNS void LANGUAGE plpgsql
AS $$
BEGIN
    PERFORM {schema}.lock_queue_keys(queue_name, ARRAY(SELECT j.unique_key FROM {schema}.jobs j
        WHERE j.id = ANY (ids)
            AND (j.unique_key IS NOT NULL AND (j.token IS NULL OR j.claim_expires_at < now_s)) IS TRUE));
END $$;
