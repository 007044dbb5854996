-- The keys of jobs (CJ-12). The rows of the jobs decide who may run, so there is no counter that could be wrong.

-- True if no unique key of a batch occurs twice or belongs to a job. It runs with the settings of `enqueue`.
-- A serializable transaction leaves the jobs to its insert (CX-22).
CREATE OR REPLACE FUNCTION {schema}.are_new_keys(queue_names text[], job_queues int[], keys text[])
RETURNS boolean LANGUAGE plpgsql
AS $$
BEGIN
    PERFORM FROM unnest(job_queues, keys) AS k (queue, key) WHERE k.key IS NOT NULL GROUP BY k.queue, k.key
        HAVING count(*) > 1 OR NOT {schema}.is_serializable() AND EXISTS (
            SELECT FROM {schema}.jobs j WHERE j.queue = queue_names[k.queue] AND j.unique_key = k.key OFFSET 0)
        LIMIT 1;
    RETURN NOT FOUND;
END $$;

-- True if the next claim marks a job as dead. The planner puts the text of this function into the statement.
CREATE OR REPLACE FUNCTION {schema}.is_dying(job {schema}.jobs, now_s bigint) RETURNS boolean
LANGUAGE sql IMMUTABLE
AS $$ SELECT ((job.token IS NULL OR job.claim_expires_at < now_s)
    AND (job.expires_at <= now_s OR job.token IS NOT NULL AND job.attempts >= job.max_attempts)) IS TRUE $$;

-- Takes a unique key from a job that the next claim marks as dead.
CREATE OR REPLACE FUNCTION {schema}.free_key(now_s bigint, queue_name text, key text) RETURNS boolean LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    UPDATE {schema}.jobs j SET former_key = j.unique_key, unique_key = NULL
        WHERE j.queue = queue_name AND j.unique_key = key AND {schema}.is_dying(j, now_s);
    RETURN FOUND;
END $$;

-- A job that is given back before it has done anything has its unique key again, unless another has taken it or is about to.
CREATE OR REPLACE FUNCTION {schema}.restore_key(job bigint) RETURNS void LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    UPDATE {schema}.jobs j SET unique_key = j.former_key
        WHERE j.id = job AND CASE WHEN j.former_key IS NOT NULL AND NOT j.key_until_done AND j.attempts = 0 AND j.sleeps_on IS NULL
            THEN {schema}.try_keys(ARRAY[j.queue], ARRAY[1], ARRAY[j.former_key]) END
        AND NOT EXISTS (SELECT FROM {schema}.jobs o WHERE o.queue = j.queue AND o.unique_key = j.former_key OFFSET 0);
EXCEPTION WHEN unique_violation THEN
    RETURN;
END $$;

-- Takes a locked unique key for a new job, or returns the id of the job that keeps it. A job that waits for a worker is locked
-- then, so that workers get it after the end of the transaction, and find all that the transaction has changed.
--
-- Only the first statement searches an index (see `serializable.sql`). `IS TRUE` keeps the others from that.
CREATE OR REPLACE FUNCTION {schema}.take_key(
    now_s bigint, queue_name text, key text, repeat text, new_start bigint, new_expiry bigint
) RETURNS bigint LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    job_row tid;
    standing record;
BEGIN
    -- This repeats if a worker changes the job between two statements.
    LOOP
        IF key IS NOT NULL AND {schema}.is_serializable() THEN
            job_row := {schema}.probe_unique_key(queue_name, key);
        ELSE
            SELECT j.ctid INTO job_row FROM {schema}.jobs j WHERE j.queue = queue_name AND j.unique_key = key;
        END IF;
        IF job_row IS NULL THEN
            RETURN NULL;
        END IF;

        SELECT j.ctid, j.id, j.serial_key, j.serial_limit, j.tenant, {schema}.is_dying(j, now_s) AS is_dying
            INTO standing FROM {schema}.jobs j
            WHERE j.ctid = job_row AND (j.queue = queue_name AND j.unique_key = key
                AND (j.token IS NULL AND j.sleeps_on IS NULL OR {schema}.is_dying(j, now_s))) IS TRUE
            FOR UPDATE;
        EXIT WHEN FOUND;

        SELECT j.id INTO standing FROM {schema}.jobs j
            WHERE j.ctid = job_row AND (j.queue = queue_name AND j.unique_key = key) IS TRUE;
        IF FOUND THEN
            RETURN standing.id;
        END IF;
    END LOOP;

    IF standing.is_dying THEN
        UPDATE {schema}.jobs j SET former_key = j.unique_key, unique_key = NULL WHERE j.ctid = standing.ctid;
        RETURN NULL;
    ELSIF repeat = 'replace' THEN
        DELETE FROM {schema}.jobs j WHERE j.ctid = standing.ctid
            RETURNING {schema}.ended(j, 'cancelled') INTO standing.id;
        PERFORM {schema}.note_cancelled(standing.id);
        RETURN NULL;
    ELSIF repeat = 'postpone' THEN
        -- Later repeats in this transaction would read each version that it has written.
        UPDATE {schema}.jobs j SET run_at = new_start, expires_at = new_expiry, turn = 0
            WHERE j.ctid = standing.ctid
                AND (j.run_at, j.expires_at, j.turn) IS DISTINCT FROM (new_start, new_expiry, 0);
    END IF;

    IF standing.serial_key IS NOT NULL OR standing.tenant IS NOT NULL THEN
        INSERT INTO {schema}.changed_keys (queue, serial_key, serial_limit)
            SELECT queue_name, k.*
            FROM (VALUES (standing.serial_key, standing.serial_limit), (standing.tenant, 0)) AS k (key, most)
            WHERE k.key IS NOT NULL;
    END IF;
    RETURN standing.id;
END $$;

-- Lets the commit settle a tenant, unless that is null.
CREATE OR REPLACE FUNCTION {schema}.note_tenant(queue_name text, tenant text) RETURNS void LANGUAGE plpgsql
AS $$
BEGIN
    INSERT INTO {schema}.changed_keys (queue, serial_key, serial_limit) SELECT queue_name, tenant, 0 WHERE tenant IS NOT NULL;
END $$;

-- The end or the move of a job lets the next one with its serial key or its tenant go.
CREATE OR REPLACE FUNCTION {schema}.leave_key(job {schema}.jobs) RETURNS void LANGUAGE plpgsql
AS $$
BEGIN
    INSERT INTO {schema}.changed_keys (queue, serial_key, serial_limit)
        SELECT job.queue, k.* FROM (VALUES (job.serial_key, job.serial_limit), (job.tenant, 0)) AS k (key, most) WHERE k.key IS NOT NULL;
    PERFORM {schema}.wake_own('queue:' || job.queue);
END $$;

-- The jobs of a tenant that must gain or lose a place (CQ-16). Those that are claimed or have their turn come first, and the others by their
-- start. A job has a place if the jobs up to it are no more than each of their limits.
CREATE OR REPLACE FUNCTION {schema}.misplaced_in_tenant(queue_name text, key text) RETURNS bigint[] LANGUAGE plpgsql
AS $$
BEGIN
    RETURN ARRAY(SELECT r.id FROM (
        SELECT k.*, row_number() OVER places <= min(k.tenant_limit) OVER places AS fits FROM (
            SELECT j.id, j.run_at, j.tenant_limit, j.token IS NULL AND j.turn = 0 AS is_free, false AS waits
                FROM unnest('{pending,processing,final_attempt,expired_claim}'::text[]) placed, LATERAL (SELECT * FROM {schema}.jobs p
                    WHERE p.queue = queue_name AND p.state = placed AND p.tenant = key OFFSET 0) j
            UNION ALL (SELECT j.id, j.run_at, j.tenant_limit, true, true FROM {schema}.jobs j
                WHERE j.queue = queue_name AND j.state = 'tenant_waiting' AND j.tenant = key ORDER BY j.run_at, j.id
                LIMIT coalesce((SELECT f.tenant_limit FROM {schema}.jobs f
                    WHERE f.queue = queue_name AND f.state = 'tenant_waiting' AND f.tenant = key ORDER BY f.run_at, f.id LIMIT 1), 0))) k
        WINDOW places AS (ORDER BY k.is_free, k.run_at, k.id)) r
        WHERE r.is_free AND r.waits = r.fits);
END $$;

-- Decides which jobs with a serial key can be claimed: the first ones, as many as may run at the same time. A job that was started,
-- or has got its turn, keeps its place until it ends, and so may a dead one (CJ-64). If `most` is 0, the key is a tenant.
--
-- It waits for nobody: if the key is locked, or a job that must gain or lose its place, the key stays unsettled. The keys of a queue
-- share 256 locks, because the server has room for some thousand only.
CREATE OR REPLACE FUNCTION {schema}.settle_key(queue_name text, key text, most bigint) RETURNS void LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    misplaced bigint[];
    locked bigint;
    moved_tenant text;
BEGIN
    IF current_setting('transaction_isolation') = 'read committed'
        AND pg_try_advisory_xact_lock(hashtextextended('{schema}' || E'\n' || queue_name, 2) # (hashtext(key) & 255))
    THEN
        IF most = 0 THEN
            misplaced := {schema}.misplaced_in_tenant(queue_name, key);
        ELSE
            misplaced := ARRAY(SELECT r.id FROM (
                SELECT k.*, row_number() OVER (ORDER BY k.is_new, k.run_at, k.id) AS place FROM (
                    SELECT j.id, j.run_at, j.attempts = 0 AND j.turn = 0 AND j.sleeps_on IS NULL AS is_new, false AS waits FROM {schema}.jobs j
                        WHERE j.queue = queue_name AND j.serial_key = key AND j.serial_limit = most AND j.state <> 'waiting'
                    UNION ALL SELECT d.id, d.run_at, false, false FROM {schema}.dead_jobs d
                        WHERE d.holds_key AND d.queue = queue_name AND d.serial_key = key AND most = 1
                    UNION ALL (SELECT j.id, j.run_at, true, true FROM {schema}.jobs j
                        WHERE j.queue = queue_name AND j.serial_key = key AND j.serial_limit = most AND j.state = 'waiting'
                        ORDER BY j.run_at, j.id LIMIT most)) k) r
                WHERE r.is_new AND r.waits = (r.place <= most));
        END IF;
        IF misplaced = '{}' THEN
            RETURN;
        END IF;
        PERFORM FROM {schema}.jobs j WHERE j.id = ANY (misplaced) AND j.turn = 0
            AND CASE WHEN most = 0 THEN j.token IS NULL AND j.state <> 'waiting' ELSE j.attempts = 0 AND j.sleeps_on IS NULL END
            FOR UPDATE SKIP LOCKED;
        GET DIAGNOSTICS locked = ROW_COUNT;
    END IF;
    IF (locked = cardinality(misplaced)) IS NOT TRUE THEN
        INSERT INTO {schema}.unsettled_keys (queue, serial_key, serial_limit) VALUES (queue_name, key, most);
    ELSIF most = 0 THEN
        UPDATE {schema}.jobs j SET state = CASE j.state WHEN 'pending' THEN 'tenant_waiting' ELSE 'pending' END WHERE j.id = ANY (misplaced);
    ELSE
        FOR moved_tenant IN UPDATE {schema}.jobs j
            SET state = CASE WHEN j.state <> 'waiting' THEN 'waiting' WHEN j.tenant IS NULL THEN 'pending' ELSE 'tenant_waiting' END
            WHERE j.id = ANY (misplaced) RETURNING j.tenant
        LOOP
            CONTINUE WHEN moved_tenant IS NULL;
            PERFORM {schema}.settle_key(queue_name, moved_tenant, 0);
        END LOOP;
    END IF;
END $$;

-- Settles the keys that this transaction has changed, up to 10,000 in four queues, and leaves the others to claims. A transaction that
-- does not see the commits since its start leaves all.
CREATE OR REPLACE FUNCTION {schema}.settle_changed_keys() RETURNS void LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    room int := CASE current_setting('transaction_isolation') WHEN 'read committed' THEN 10000 ELSE 0 END;
    changed record;
BEGIN
    FOR changed IN WITH taken AS (DELETE FROM {schema}.changed_keys c WHERE c.transaction_id = pg_current_xact_id_if_assigned()
            RETURNING c.queue, c.serial_key, c.serial_limit)
        SELECT *, dense_rank() OVER (ORDER BY k.queue) AS queues FROM (SELECT DISTINCT * FROM taken) k
    LOOP
        IF room > 0 AND changed.queues <= 4 THEN
            PERFORM {schema}.settle_key(changed.queue, changed.serial_key, changed.serial_limit);
        ELSE
            INSERT INTO {schema}.unsettled_keys (queue, serial_key, serial_limit)
                VALUES (changed.queue, changed.serial_key, changed.serial_limit);
        END IF;
        room := room - 1;
    END LOOP;
END $$;

-- The first row of the transaction settles all, and the others find that they are gone. Events come first, because they may have to wait.
-- The role that commits may have fewer rights than the function that enqueued.
CREATE OR REPLACE FUNCTION {schema}.settle_at_commit() RETURNS trigger LANGUAGE plpgsql
SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off
AS $$
BEGIN
    PERFORM {schema}.append_late('wait', NULL), {schema}.settle_changed_keys() FROM {schema}.changed_keys c WHERE c.ctid = NEW.ctid;
    RETURN NULL;
END $$;
DO $$
BEGIN
    IF {schema}.lacks_trigger('{schema}.changed_keys', 'changed_keys_settle') THEN
        CREATE CONSTRAINT TRIGGER changed_keys_settle AFTER INSERT ON {schema}.changed_keys
            DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION {schema}.settle_at_commit();
        ALTER TABLE {schema}.changed_keys ENABLE ALWAYS TRIGGER changed_keys_settle;
    END IF;
END $$;

-- Settles the keys and steps of a queue that commits have left, at most 250 at a time, so that no claim pays for many.
-- Each key may take an advisory lock, so a transaction that claims from many queues stops after 1,000 keys.
CREATE OR REPLACE FUNCTION {schema}.settle_keys(
    now_s bigint, queue_name text, first_id bigint DEFAULT -9223372036854775808
) RETURNS void LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    settled bigint := {schema}.remembered('esker.settled_keys');
    changed record;
BEGIN
    IF settled >= 1000 THEN
        RETURN;
    END IF;

    FOR changed IN WITH taken AS (DELETE FROM {schema}.unsettled_keys u
                WHERE u.ctid = ANY (ARRAY(SELECT k.ctid FROM {schema}.unsettled_keys k WHERE k.queue = queue_name
                    AND k.id >= first_id ORDER BY k.id LIMIT 250 FOR UPDATE SKIP LOCKED))
                RETURNING u.serial_key, u.serial_limit, u.job_id)
            SELECT DISTINCT t.serial_key, t.serial_limit, t.job_id FROM taken t
    LOOP
        IF changed.job_id IS NULL THEN
            PERFORM {schema}.settle_key(queue_name, changed.serial_key, changed.serial_limit);
            settled := set_config('esker.settled_keys', (settled + 1)::text, true);
        ELSE
            PERFORM {schema}.settle_steps(now_s, queue_name, changed.job_id);
        END IF;
    END LOOP;
END $$;
