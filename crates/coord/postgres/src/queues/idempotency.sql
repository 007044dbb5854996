-- Idempotency keys (CJ-32). The primary key of their table decides between concurrent callers.

-- False or null if a job's options have no key. It does not parse them, so other jobs pay next to nothing.
CREATE OR REPLACE FUNCTION {schema}.may_have_idempotency_key(options text) RETURNS boolean
LANGUAGE sql IMMUTABLE AS $$ SELECT strpos(options, '"idempotency_key"') > 0 $$;

-- Checks the two options of a key, and adds them to `extras`, which is the text of the column `options`.
CREATE OR REPLACE FUNCTION {schema}.with_idempotency_key(extras text, options jsonb) RETURNS text
LANGUAGE plpgsql STABLE
AS $$
DECLARE
    key text := options ->> 'idempotency_key';
    ttl_s bigint := {schema}.exact_seconds((options ->> 'idempotency_ttl_s')::numeric);
BEGIN
    IF ttl_s <= 0 THEN
        PERFORM {schema}.check_positive('idempotency_ttl_s', ttl_s);
    ELSIF key IS NULL THEN
        RETURN extras;
    ELSIF options ->> 'unique_key' IS NOT NULL THEN
        RAISE EXCEPTION 'a job cannot have both an idempotency key and a unique key'
            USING ERRCODE = 'invalid_parameter_value';
    END IF;

    PERFORM {schema}.check_name('job''s idempotency key', key);
    RETURN coalesce(extras, '{}')::jsonb
        || jsonb_strip_nulls(jsonb_build_object('idempotency_key', key, 'idempotency_ttl_s', ttl_s));
END $$;

-- Takes the keys of a batch. All callers take them in the same order, so batches do not deadlock.
--
-- Each array has an element for each job. `first_ids` is the stored job that it repeats. Otherwise `sources`
-- is the position of the first job in the batch with its key, which may be its own. `key_rows` are the new
-- rows, which still lack their jobs' ids.
CREATE OR REPLACE FUNCTION {schema}.take_idempotency_keys(
    now_s bigint, queue_names text[], job_queues int[], job_options text[],
    OUT first_ids bigint[], OUT sources int[], OUT key_rows tid[]
) LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    job record;
    stored {schema}.idempotency_keys;
    due_s bigint;
    key_row tid;
BEGIN
    first_ids := array_fill(NULL::bigint, ARRAY[cardinality(job_queues)]);
    key_rows := array_fill(NULL::tid, ARRAY[cardinality(job_queues)]);
    sources := ARRAY(SELECT generate_series(1, cardinality(job_queues)));

    FOR job IN SELECT j.*, min(j.rank) OVER (PARTITION BY j.queue, j.key ORDER BY j.rank) AS source
        FROM (SELECT u.rank, queue_names[u.queue] COLLATE "C" AS queue,
                (u.options ->> 'idempotency_key') COLLATE "C" AS key,
                (u.options ->> 'idempotency_ttl_s')::bigint AS ttl_s
            FROM unnest(job_queues, job_options::jsonb[]) WITH ORDINALITY AS u (queue, options, rank)) j
        WHERE j.key IS NOT NULL ORDER BY j.queue, j.key, j.rank
    LOOP
        sources[job.rank] := job.source;
        CONTINUE WHEN job.source <> job.rank;
        due_s := {schema}.after(now_s, greatest(job.ttl_s, 3600));

        -- `ON CONFLICT DO UPDATE` would lock the row of a repeat, and so block the first job's end.
        LOOP
            IF {schema}.is_serializable() THEN
                stored := {schema}.probe_idempotency_key(job.queue, job.key);
            ELSE
                SELECT * INTO stored FROM {schema}.idempotency_keys k
                    WHERE k.queue = job.queue AND k.idempotency_key = job.key;
            END IF;
            IF NOT stored.has_ended OR stored.due_at > now_s THEN
                first_ids[job.rank] := stored.job_id;
                EXIT;
            ELSIF stored.has_ended THEN
                -- The key has expired. This insert finds its row as a probe does, and takes it over.
                INSERT INTO {schema}.idempotency_keys AS k VALUES (job.queue, job.key, 0, job.ttl_s, false, due_s)
                    ON CONFLICT (queue, idempotency_key) DO UPDATE
                        SET job_id = 0, ttl_s = job.ttl_s, has_ended = false, due_at = due_s
                        WHERE k.job_id = stored.job_id
                    RETURNING k.ctid INTO key_row;
            ELSE
                -- This waits for a transaction that has just taken the key. Above READ COMMITTED, it then fails.
                INSERT INTO {schema}.idempotency_keys AS k VALUES (job.queue, job.key, 0, job.ttl_s, false, due_s)
                    ON CONFLICT DO NOTHING RETURNING k.ctid INTO key_row;
            END IF;
            key_rows[job.rank] := key_row;
            EXIT WHEN FOUND;
        END LOOP;
    END LOOP;
END $$;

-- Writes the ids of the new jobs into their keys' rows, and returns the ids for the whole batch.
CREATE OR REPLACE FUNCTION {schema}.assign_idempotency_keys(
    first_ids bigint[], sources int[], key_rows tid[], new_ids bigint[]
) RETURNS bigint[] LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    ids bigint[] := first_ids;
    key_row tid;
    rank int := 0;
    used int := 0;
BEGIN
    FOREACH key_row IN ARRAY key_rows LOOP
        rank := rank + 1;
        IF sources[rank] <> rank THEN
            ids[rank] := ids[sources[rank]];
        ELSIF ids[rank] IS NULL THEN
            used := used + 1;
            ids[rank] := new_ids[used];
        END IF;

        CONTINUE WHEN key_row IS NULL;
        UPDATE {schema}.idempotency_keys k SET job_id = ids[rank] WHERE k.ctid = key_row;
    END LOOP;
    RETURN ids;
END $$;

-- The elements of an array whose flags are true.
CREATE OR REPLACE FUNCTION {schema}.filtered(elements anyarray, flags boolean[]) RETURNS anyarray
LANGUAGE plpgsql IMMUTABLE STRICT
AS $$
BEGIN
    IF true = ALL (flags) THEN
        RETURN elements;
    END IF;
    RETURN ARRAY(SELECT e.element FROM (SELECT unnest(elements), unnest(flags)) AS e (element, flag)
        WHERE e.flag);
END $$;

-- As `enqueue`, but a job that repeats an idempotency key is not stored, and gets the id of the first job.
CREATE OR REPLACE FUNCTION {schema}.enqueue_once(
    given_now bigint, queue_names text[], job_queues int[], delays bigint[], run_ats bigint[],
    priorities bigint[], expiries bigint[], attempts_allowed bigint[], visibilities bigint[],
    backoffs bigint[], retentions bigint[], boundaries bigint[], payloads bytea[], unique_keys text[],
    repeats text[], serial_keys text[], serial_limits bigint[], trace_contexts text[], job_options text[]
) RETURNS bigint[] LANGUAGE plpgsql
AS $$
DECLARE
    taken record;
    is_new boolean[];
    repeated boolean[];
    new_ids bigint[];
BEGIN
    IF {schema}.may_have_idempotency_key(array_to_string(job_options, '')) IS NOT TRUE THEN
        RETURN {schema}.enqueue(given_now, queue_names, job_queues, delays, run_ats, priorities, expiries,
            attempts_allowed, visibilities, backoffs, retentions, boundaries, payloads, unique_keys, repeats,
            serial_keys, serial_limits, trace_contexts, job_options);
    END IF;

    job_options := ARRAY(SELECT CASE WHEN {schema}.may_have_idempotency_key(j.options) AND NOT j.options::jsonb ? 'idempotency_ttl_s'
            THEN (j.options::jsonb || jsonb_build_object('idempotency_ttl_s',
                coalesce({schema}.declared_options(queue_names[j.queue]) -> 'idempotency_ttl_s', '86400')))::text
            ELSE j.options END
        FROM unnest(job_queues, job_options) AS j (queue, options));
    taken := {schema}.take_idempotency_keys({schema}.clock(given_now), queue_names, job_queues, job_options);
    is_new := ARRAY(SELECT t.first_id IS NULL AND t.source = t.rank
        FROM unnest(taken.first_ids, taken.sources) WITH ORDINALITY AS t (first_id, source, rank));

    IF true = ANY (is_new) THEN
        new_ids := {schema}.enqueue(given_now, queue_names, {schema}.filtered(job_queues, is_new),
            {schema}.filtered(delays, is_new), {schema}.filtered(run_ats, is_new),
            {schema}.filtered(priorities, is_new), {schema}.filtered(expiries, is_new),
            {schema}.filtered(attempts_allowed, is_new), {schema}.filtered(visibilities, is_new),
            {schema}.filtered(backoffs, is_new), {schema}.filtered(retentions, is_new),
            {schema}.filtered(boundaries, is_new), {schema}.filtered(payloads, is_new),
            {schema}.filtered(unique_keys, is_new), {schema}.filtered(repeats, is_new),
            {schema}.filtered(serial_keys, is_new), {schema}.filtered(serial_limits, is_new),
            {schema}.filtered(trace_contexts, is_new), {schema}.filtered(job_options, is_new));
    ELSIF {schema}.waits_for_standby() THEN
        -- The first job may not have reached the standby yet. Only a commit that has written waits for that.
        PERFORM FROM {schema}.queues q WHERE q.name = queue_names[1] FOR KEY SHARE;
    END IF;

    -- `enqueue` has noted the repeats of unique keys among the jobs that it got.
    IF false = ANY (is_new) THEN
        repeated := CASE WHEN unique_keys IS NOT NULL THEN {schema}.noted_repeats() END;
        PERFORM {schema}.note_repeats(ARRAY(
            SELECT NOT n.is_passed OR repeated[count(*) FILTER (WHERE n.is_passed) OVER (ORDER BY n.rank)] IS TRUE
            FROM unnest(is_new) WITH ORDINALITY AS n (is_passed, rank) ORDER BY n.rank));
    END IF;
    RETURN {schema}.assign_idempotency_keys(taken.first_ids, taken.sources, taken.key_rows, new_ids);
END $$;

-- As `enqueue_once`, but it stores nothing and returns null if an open transaction holds one of the keys.
CREATE OR REPLACE FUNCTION {schema}.try_enqueue_once(
    given_now bigint, queue_names text[], job_queues int[], delays bigint[], run_ats bigint[],
    priorities bigint[], expiries bigint[], attempts_allowed bigint[], visibilities bigint[],
    backoffs bigint[], retentions bigint[], boundaries bigint[], payloads bytea[], unique_keys text[],
    repeats text[], serial_keys text[], serial_limits bigint[], trace_contexts text[], job_options text[]
) RETURNS bigint[] LANGUAGE plpgsql SET lock_timeout = '20ms'
AS $$
BEGIN
    RETURN {schema}.enqueue_once(given_now, queue_names, job_queues, delays, run_ats, priorities, expiries,
        attempts_allowed, visibilities, backoffs, retentions, boundaries, payloads, unique_keys, repeats,
        serial_keys, serial_limits, trace_contexts, job_options);
-- The server can report a timeout as a cancellation if it grants the lock at the same moment.
EXCEPTION WHEN lock_not_available OR query_canceled THEN
    RETURN NULL;
END $$;

-- Starts the time for which the key of a done job is remembered.
CREATE OR REPLACE FUNCTION {schema}.end_idempotency_key(job {schema}.jobs, now_s bigint) RETURNS void
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    key text := job.options::json ->> 'idempotency_key';
BEGIN
    UPDATE {schema}.idempotency_keys k SET has_ended = true, due_at = {schema}.after(now_s, k.ttl_s)
        WHERE k.queue = job.queue AND k.idempotency_key = key AND k.job_id = job.id;
END $$;

-- Deletes or checks up to `most` keys that are due, and returns their number. It waits for nobody.
CREATE OR REPLACE FUNCTION {schema}.sweep_idempotency_keys(now_s bigint, queue_name text, most bigint)
RETURNS bigint LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    due tid[] := ARRAY(SELECT k.ctid FROM {schema}.idempotency_keys k
        WHERE k.queue = queue_name AND k.ttl_s > 0 AND k.due_at <= now_s
        ORDER BY k.due_at LIMIT most FOR UPDATE SKIP LOCKED);
BEGIN
    IF due <> '{}' THEN
        DELETE FROM {schema}.idempotency_keys k WHERE k.ctid = ANY (due) AND k.has_ended;

        -- One snapshot covers both tables, so a job that moves between them is found.
        UPDATE {schema}.idempotency_keys k SET (has_ended, due_at) = (
                SELECT count(*) = 0,
                    {schema}.after(now_s, CASE count(*) WHEN 0 THEN k.ttl_s ELSE greatest(k.ttl_s, 3600) END)
                FROM (SELECT j.id FROM {schema}.jobs j WHERE j.id = k.job_id
                    UNION ALL SELECT d.id FROM {schema}.dead_jobs d WHERE d.id = k.job_id) stored)
            WHERE k.ctid = ANY (due);
    END IF;
    RETURN cardinality(due);
END $$;
