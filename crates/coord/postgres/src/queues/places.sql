-- The places of serial keys and tenants (CJ-12, CQ-16). The rows of the jobs decide who may run, so there is no counter that could be
-- wrong. A key spans all queues of a `key_space` (CJ-65). Where a function takes a key with the limit 0, that key is a tenant.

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

-- Takes the lock under which a key's places change, unless another transaction has it. All keys share 1,024 locks, because the
-- server has room for some thousand only. A transaction that does not see the commits since its start may change no places.
CREATE OR REPLACE FUNCTION {schema}.try_places(key text) RETURNS boolean LANGUAGE sql
AS $$ SELECT current_setting('transaction_isolation') = 'read committed'
    AND pg_try_advisory_xact_lock(hashtextextended('{schema}', 2) # (hashtext(key) & 1023)) $$;

-- The jobs of a tenant that must gain or lose a place. Among those with one limit, the jobs that are claimed or have their turn come
-- first, and the others by their start.
CREATE OR REPLACE FUNCTION {schema}.misplaced_in_tenant(queue_name text, key text) RETURNS bigint[] LANGUAGE plpgsql
AS $$
DECLARE
    space text COLLATE "C" := {schema}.key_space(queue_name);
BEGIN
    RETURN ARRAY(
        WITH RECURSIVE limits (most) AS (SELECT 0::bigint UNION ALL SELECT (SELECT j.tenant_limit FROM {schema}.jobs j
                WHERE j.tenant = key AND {schema}.key_space(j.queue) = space AND j.state = 'tenant_waiting' AND j.tenant_limit > l.most
                ORDER BY j.tenant_limit LIMIT 1) FROM limits l WHERE l.most IS NOT NULL)
        SELECT r.id FROM (
            SELECT k.*, row_number() OVER (PARTITION BY k.tenant_limit ORDER BY k.is_free, k.run_at, k.id) <= k.tenant_limit AS fits FROM (
                SELECT j.id, j.run_at, j.tenant_limit, j.token IS NULL AND j.turn <= 0 AS is_free, false AS waits FROM {schema}.jobs j
                    WHERE j.tenant = key AND {schema}.key_space(j.queue) = space AND j.state < 'tenant_waiting'
                UNION ALL SELECT w.*, l.most, true, true FROM limits l, LATERAL (SELECT j.id, j.run_at FROM {schema}.jobs j
                    WHERE j.tenant = key AND {schema}.key_space(j.queue) = space AND j.state = 'tenant_waiting' AND j.tenant_limit = l.most
                    ORDER BY j.run_at, j.id LIMIT l.most) w WHERE l.most > 0) k) r
            WHERE r.is_free AND r.waits = r.fits);
END $$;

-- The same for a serial key. A job that was started, or has got its turn, keeps its place until it ends, and so may a dead one (CJ-64).
CREATE OR REPLACE FUNCTION {schema}.misplaced_in_key(queue_name text, key text, most bigint) RETURNS bigint[] LANGUAGE plpgsql
AS $$
DECLARE
    space text COLLATE "C" := {schema}.key_space(queue_name);
BEGIN
    RETURN ARRAY(SELECT r.id FROM (
        SELECT k.*, row_number() OVER (ORDER BY k.is_new, k.run_at, k.id) AS place FROM (
            SELECT j.id, j.run_at, j.attempts = 0 AND j.turn = 0 AND j.sleeps_on IS NULL AS is_new, false AS waits FROM {schema}.jobs j
                WHERE j.serial_key = key AND {schema}.key_space(j.queue) = space AND j.serial_limit = most AND j.state < 'waiting'
            UNION ALL SELECT d.id, d.run_at, false, false FROM {schema}.dead_jobs d
                WHERE d.holds_key AND d.serial_key = key AND {schema}.key_space(d.queue) = space AND most = 1
            UNION ALL (SELECT j.id, j.run_at, true, true FROM {schema}.jobs j
                WHERE j.serial_key = key AND {schema}.key_space(j.queue) = space AND j.serial_limit = most AND j.state = 'waiting'
                ORDER BY j.run_at, j.id LIMIT most)) k) r
        WHERE r.is_new AND r.waits = (r.place <= most));
END $$;

-- Decides which jobs with a key can be claimed: the first ones, as many as may run at the same time. It wakes their queues, apart from
-- the one in which the key has changed. It waits for nobody: if the key is locked, or a job that must gain or lose its place, the key
-- stays unsettled.
CREATE OR REPLACE FUNCTION {schema}.settle_key(queue_name text, key text, most bigint) RETURNS void LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    misplaced bigint[];
    locked bigint;
    moved record;
BEGIN
    IF {schema}.try_places(key) THEN
        misplaced := CASE most WHEN 0 THEN {schema}.misplaced_in_tenant(queue_name, key) ELSE {schema}.misplaced_in_key(queue_name, key, most) END;
        IF misplaced = '{}' THEN
            RETURN;
        END IF;
        PERFORM FROM {schema}.jobs j WHERE j.id = ANY (misplaced) AND j.turn <= 0
            AND CASE WHEN most = 0 THEN j.token IS NULL AND j.state <> 'waiting' ELSE j.turn = 0 AND j.attempts = 0 AND j.sleeps_on IS NULL END
            FOR UPDATE SKIP LOCKED;
        GET DIAGNOSTICS locked = ROW_COUNT;
    END IF;
    IF (locked = cardinality(misplaced)) IS NOT TRUE THEN
        INSERT INTO {schema}.unsettled_keys (queue, serial_key, serial_limit) VALUES (queue_name, key, most);
        RETURN;
    END IF;

    FOR moved IN UPDATE {schema}.jobs j SET state = CASE
            WHEN most = 0 THEN CASE j.state WHEN 'pending' THEN 'tenant_waiting' ELSE 'pending' END
            WHEN j.state <> 'waiting' THEN 'waiting' WHEN j.tenant IS NULL THEN 'pending' ELSE 'tenant_waiting' END
        WHERE j.id = ANY (misplaced) RETURNING j.queue, j.tenant
    LOOP
        IF moved.queue <> queue_name THEN
            PERFORM {schema}.wake_own('queue:' || moved.queue);
        END IF;
        IF most > 0 AND moved.tenant IS NOT NULL THEN
            PERFORM {schema}.settle_key(queue_name, moved.tenant, 0);
        END IF;
    END LOOP;
END $$;

-- Settles up to 10,000 keys that this transaction has changed, and leaves the others to claims.
--
-- The queue of such a key may have no worker, so the queue of the key's next job gets a row too. A serializable transaction must not
-- read that job (CX-22), and others may not see it. `adopt_keys` catches those cases.
CREATE OR REPLACE FUNCTION {schema}.settle_changed_keys() RETURNS void LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    room int := CASE current_setting('transaction_isolation') WHEN 'read committed' THEN 10000 ELSE 0 END;
    changed record;
    other_queue text;
BEGIN
    FOR changed IN WITH taken AS (DELETE FROM {schema}.changed_keys c WHERE c.transaction_id = pg_current_xact_id_if_assigned()
            RETURNING c.queue, c.serial_key, c.serial_limit)
        SELECT DISTINCT * FROM taken
    LOOP
        IF room > 0 THEN
            PERFORM {schema}.settle_key(changed.queue, changed.serial_key, changed.serial_limit);
        ELSE
            INSERT INTO {schema}.unsettled_keys (queue, serial_key, serial_limit)
                VALUES (changed.queue, changed.serial_key, changed.serial_limit);
        END IF;
        room := room - 1;
    END LOOP;
    IF NOT FOUND OR {schema}.is_serializable() THEN
        RETURN;
    END IF;

    FOR other_queue IN INSERT INTO {schema}.unsettled_keys AS k (queue, serial_key, serial_limit)
        SELECT DISTINCT n.queue, u.serial_key, u.serial_limit FROM {schema}.unsettled_keys u, LATERAL (
                (SELECT j.queue FROM {schema}.jobs j WHERE j.serial_key = u.serial_key AND j.serial_limit = u.serial_limit
                    AND {schema}.key_space(j.queue) = {schema}.key_space(u.queue) AND j.state = 'waiting' ORDER BY j.run_at, j.id LIMIT 1)
                UNION ALL (SELECT j.queue FROM {schema}.jobs j WHERE u.serial_limit = 0 AND j.tenant = u.serial_key
                    AND {schema}.key_space(j.queue) = {schema}.key_space(u.queue) AND j.state = 'tenant_waiting'
                    ORDER BY j.tenant_limit, j.run_at, j.id LIMIT 1)) n
            WHERE u.written_by = pg_current_xact_id_if_assigned() AND u.job_id IS NULL AND n.queue <> u.queue
        RETURNING k.queue
    LOOP
        PERFORM {schema}.wake_own('queue:' || other_queue);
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
CREATE OR REPLACE FUNCTION {schema}.settle_keys(
    now_s bigint, queue_name text, first_id bigint DEFAULT -9223372036854775808
) RETURNS void LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    changed record;
BEGIN
    FOR changed IN WITH taken AS (DELETE FROM {schema}.unsettled_keys u
                WHERE u.ctid = ANY (ARRAY(SELECT k.ctid FROM {schema}.unsettled_keys k WHERE k.queue = queue_name
                    AND k.id >= first_id ORDER BY k.id LIMIT 250 FOR UPDATE SKIP LOCKED))
                RETURNING u.serial_key, u.serial_limit, u.job_id)
            SELECT DISTINCT t.serial_key, t.serial_limit, t.job_id FROM taken t
    LOOP
        IF changed.job_id IS NULL THEN
            PERFORM {schema}.settle_key(queue_name, changed.serial_key, changed.serial_limit);
        ELSE
            PERFORM {schema}.settle_steps(now_s, queue_name, changed.job_id);
        END IF;
    END LOOP;
END $$;

-- The earliest start among the jobs of a queue that are in the state `waiting` or `tenant_waiting`.
CREATE OR REPLACE FUNCTION {schema}.first_waiting(queue_name text, waiting_state text) RETURNS bigint LANGUAGE plpgsql STABLE
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    RETURN (SELECT j.run_at FROM {schema}.jobs j WHERE j.queue = queue_name AND j.state = waiting_state AND {schema}.lacks_turn(j)
        ORDER BY j.run_at LIMIT 1);
END $$;

-- If a queue has waiting jobs, gives it the keys that are unsettled in other queues, whose workers may be gone. Returns their number.
CREATE OR REPLACE FUNCTION {schema}.adopt_keys(queue_name text, most bigint) RETURNS bigint LANGUAGE plpgsql
AS $$
DECLARE
    adopted bigint;
BEGIN
    IF coalesce({schema}.first_waiting(queue_name, 'waiting'), {schema}.first_waiting(queue_name, 'tenant_waiting')) IS NULL THEN
        RETURN 0;
    END IF;
    WITH taken AS (DELETE FROM {schema}.unsettled_keys u WHERE u.ctid = ANY (ARRAY(SELECT k.ctid FROM {schema}.unsettled_keys k
            WHERE k.job_id IS NULL AND k.queue <> queue_name AND {schema}.key_space(k.queue) = {schema}.key_space(queue_name)
            LIMIT most FOR UPDATE SKIP LOCKED)) RETURNING u.serial_key, u.serial_limit)
    INSERT INTO {schema}.changed_keys (queue, serial_key, serial_limit) SELECT queue_name, t.* FROM taken t;
    GET DIAGNOSTICS adopted = ROW_COUNT;
    PERFORM {schema}.wake_own('queue:' || queue_name) WHERE adopted > 0;
    RETURN adopted;
END $$;

-- The time from which the first job of a queue that waits for its tenant could otherwise start, and the milliseconds until then.
CREATE OR REPLACE FUNCTION {schema}.behind_tenant_from(given_now bigint, queue_name text, OUT ready_at bigint, OUT wait_ms bigint)
LANGUAGE plpgsql
AS $$
DECLARE
    exact double precision := {schema}.exact_clock(given_now);
    now_s bigint := coalesce(given_now, floor(exact)::bigint);
BEGIN
    ready_at := {schema}.first_waiting(queue_name, 'tenant_waiting');
    IF ready_at IS NOT NULL THEN
        ready_at := {schema}.allowed_from(now_s, queue_name, greatest(ready_at, now_s));
        wait_ms := {schema}.wait_ms(ready_at, exact);
    END IF;
END $$;

-- Up to `most` unclaimed jobs of other queues whose places due jobs of this queue wait for (CQ-28).
CREATE OR REPLACE FUNCTION {schema}.unused_places(given_now bigint, queue_name text, most bigint) RETURNS bigint[] LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    now_s bigint := {schema}.clock(given_now);
BEGIN
    RETURN ARRAY(
        WITH RECURSIVE lines (tenant, tenant_limit, run_at) AS (SELECT '' COLLATE "C", 0::bigint, NULL::bigint
            UNION ALL SELECT n.* FROM lines l, LATERAL (SELECT j.tenant, j.tenant_limit, j.run_at FROM {schema}.jobs j
                WHERE j.queue = queue_name AND j.state = 'tenant_waiting' AND j.id <> 0
                    AND (j.tenant, j.tenant_limit, j.run_at, j.id) > (l.tenant, l.tenant_limit, 9223372036854775807, 9223372036854775807)
                ORDER BY j.tenant, j.tenant_limit, j.run_at LIMIT 1) n)
        SELECT h.id FROM lines l, LATERAL (SELECT j.id FROM {schema}.jobs j
                WHERE j.tenant = l.tenant AND {schema}.key_space(j.queue) = {schema}.key_space(queue_name) AND j.state = 'pending'
                    AND j.tenant_limit = l.tenant_limit AND j.queue <> queue_name ORDER BY j.run_at OFFSET 0) h
            WHERE l.run_at <= now_s LIMIT most);
END $$;

-- Gives the places of these jobs to due jobs of the queue, and returns whether it moved any. With a turn, a job keeps its place until
-- its claim ends. It waits for nobody.
CREATE OR REPLACE FUNCTION {schema}.take_places(given_now bigint, queue_name text, holders bigint[]) RETURNS boolean LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    now_s bigint := {schema}.clock(given_now);
    holder record;
    has_taken boolean := false;
BEGIN
    FOR holder IN SELECT j.id, j.tenant, j.tenant_limit FROM {schema}.jobs j WHERE j.id = ANY (holders)
        AND (j.state = 'pending' AND j.queue <> queue_name AND {schema}.key_space(j.queue) = {schema}.key_space(queue_name)) IS TRUE
        FOR UPDATE SKIP LOCKED
    LOOP
        CONTINUE WHEN {schema}.try_places(holder.tenant) IS NOT TRUE;
        UPDATE {schema}.jobs j SET state = 'pending', turn = 1 WHERE j.id = (SELECT t.id FROM {schema}.jobs t
            WHERE t.queue = queue_name AND t.state = 'tenant_waiting' AND t.id <> 0 AND t.tenant = holder.tenant
                AND t.tenant_limit = holder.tenant_limit AND t.run_at <= now_s ORDER BY t.run_at, t.id LIMIT 1 FOR UPDATE SKIP LOCKED);
        CONTINUE WHEN NOT FOUND;
        UPDATE {schema}.jobs j SET state = 'tenant_waiting', turn = -(j.turn <> 0)::int WHERE j.id = holder.id;
        PERFORM {schema}.note_tenant(queue_name, holder.tenant);
        has_taken := true;
    END LOOP;
    RETURN has_taken;
END $$;

-- A serial key that one of these new children shares with their parent or another ancestor (CP-05).
CREATE OR REPLACE FUNCTION {schema}.inherited_key(parent bigint, children bigint[]) RETURNS text LANGUAGE plpgsql
AS $$
BEGIN
    RETURN (WITH RECURSIVE ancestors (id) AS (SELECT parent UNION ALL
                SELECT (SELECT c.job_id FROM {schema}.job_children c WHERE c.child_id = a.id) FROM ancestors a WHERE a.id IS NOT NULL),
            held AS MATERIALIZED (SELECT k.serial_key, {schema}.key_space(k.queue) FROM ancestors a, LATERAL (
                SELECT j.serial_key, j.queue FROM {schema}.live_job(a.id) j UNION ALL SELECT d.serial_key, d.queue FROM {schema}.dead_job(a.id) d) k)
        SELECT j.serial_key FROM {schema}.jobs j WHERE j.id = ANY (children)
            AND ((j.serial_key, {schema}.key_space(j.queue)) IN (SELECT * FROM held)) IS TRUE ORDER BY j.id LIMIT 1);
END $$;
