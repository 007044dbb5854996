-- Coordination's functions. They are replaced after each upgrade, so an upgrade drops only those whose arguments or results
-- changed. Generic plans that must use indexes stay right when the tables fill, while statistics of tables that change this
-- fast are never up to date. A join with a list of jobs also says `= ANY`, or a plan for an empty table would read the whole index.

-- Creating or replacing a trigger locks its table, so an upgrade creates only those that are missing (DB-51).
-- An upgrade that changes a trigger drops it first.
CREATE OR REPLACE FUNCTION {schema}.lacks_trigger(on_table regclass, trigger_name name) RETURNS boolean
LANGUAGE sql STABLE
AS $$ SELECT NOT EXISTS (SELECT FROM pg_trigger t WHERE t.tgrelid = on_table AND t.tgname = trigger_name) $$;

-- The time in seconds: the given one, which is a test's, or the database's. Every other time derives from it.
CREATE OR REPLACE FUNCTION {schema}.exact_clock(given bigint) RETURNS double precision LANGUAGE sql VOLATILE
AS $$ SELECT coalesce(given::double precision, date_part('epoch', clock_timestamp())) $$;

-- The time in whole seconds.
CREATE OR REPLACE FUNCTION {schema}.clock(given bigint) RETURNS bigint LANGUAGE sql VOLATILE
AS $$ SELECT coalesce(given, floor({schema}.exact_clock(NULL))::bigint) $$;

-- Adds seconds to a time. The result stays within a bigint.
CREATE OR REPLACE FUNCTION {schema}.after(start bigint, seconds bigint) RETURNS bigint LANGUAGE sql IMMUTABLE
AS $$ SELECT CASE
    WHEN seconds > 0 AND start > 9223372036854775807 - seconds THEN 9223372036854775807
    WHEN seconds < 0 AND start < (-9223372036854775807 - 1) - seconds THEN -9223372036854775807 - 1
    ELSE start + seconds END $$;

-- The milliseconds until a time; 0 if it has passed.
CREATE OR REPLACE FUNCTION {schema}.wait_ms(until_s bigint, now_exact double precision) RETURNS bigint LANGUAGE sql IMMUTABLE
AS $$ SELECT least(greatest(ceil((until_s - now_exact) * 1000), 0), 9e18)::bigint $$;

-- The tenant in a job's options, and its limit.
CREATE OR REPLACE FUNCTION {schema}.tenant(options text) RETURNS text LANGUAGE sql STABLE
AS $$ SELECT options::json ->> 'tenant' $$;
CREATE OR REPLACE FUNCTION {schema}.tenant_limit(options text) RETURNS bigint LANGUAGE sql STABLE
AS $$ SELECT (options::json ->> 'tenant_limit')::bigint $$;

-- True if a queue's options make it keep done jobs.
CREATE OR REPLACE FUNCTION {schema}.keeps_done(options text) RETURNS boolean LANGUAGE sql STABLE
AS $$ SELECT options::json ->> 'keep_done_s' IS NOT NULL $$;

-- The state of a job before its keys are settled.
CREATE OR REPLACE FUNCTION {schema}.first_state(serial_key text, options text) RETURNS text LANGUAGE sql STABLE
AS $$ SELECT CASE WHEN serial_key IS NOT NULL THEN 'waiting' WHEN {schema}.tenant(options) IS NULL THEN 'pending' ELSE 'tenant_waiting' END $$;

CREATE OR REPLACE FUNCTION {schema}.is_in_batch(job {schema}.jobs) RETURNS boolean LANGUAGE sql IMMUTABLE
AS $$ SELECT job.token IS NOT NULL AND job.claim_expires_at IS NULL $$;

-- The state of a job and the deadline of its claim, which a batch claim does not store (see `queues/batch_claims.sql`).
CREATE OR REPLACE FUNCTION {schema}.state_of(job {schema}.jobs) RETURNS text LANGUAGE sql IMMUTABLE
AS $$ SELECT CASE WHEN {schema}.is_in_batch(job) THEN 'processing' ELSE job.state END $$;
CREATE OR REPLACE FUNCTION {schema}.deadline(job {schema}.jobs) RETURNS bigint LANGUAGE sql IMMUTABLE
AS $$ SELECT coalesce(job.claim_expires_at, job.claimed_at + job.visibility_timeout_s) $$;

-- True if a job has this claim, and that is valid (CQ-03).
CREATE OR REPLACE FUNCTION {schema}.is_held(job {schema}.jobs, queue_name text, claim bigint, claimed_by text, now_s bigint)
RETURNS boolean LANGUAGE sql IMMUTABLE
AS $$ SELECT job.queue = queue_name AND job.token = claim AND job.worker = claimed_by AND {schema}.deadline(job) >= now_s $$;

-- The condition of the index `jobs_without_turn`. The planner puts the text of this function into the statement.
CREATE OR REPLACE FUNCTION {schema}.lacks_turn(job {schema}.jobs) RETURNS boolean LANGUAGE sql IMMUTABLE
AS $$ SELECT job.state IN ('pending', 'waiting', 'tenant_waiting') AND (job.serial_key IS NOT NULL OR job.tenant IS NOT NULL) AND job.turn <= 0 $$;

-- Stores jobs, and returns their ids in order. For a job whose unique key is taken, it is that of the job that has the key.
-- A null stands for an omitted option.
CREATE OR REPLACE FUNCTION {schema}.enqueue(
    given_now bigint, queue_names text[], job_queues int[], delays bigint[], run_ats bigint[], priorities bigint[],
    expiries bigint[], attempts_allowed bigint[], visibilities bigint[], backoffs bigint[], retentions bigint[],
    boundaries bigint[], payloads bytea[], unique_keys text[], repeats text[], serial_keys text[], serial_limits bigint[],
    trace_contexts text[], job_options text[] DEFAULT NULL
) RETURNS bigint[] LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    now_s bigint := {schema}.clock(given_now);
    ids bigint[];
    job record;
    queue_name text;
    start_s bigint;
    standing bigint;
    is_repeat boolean;
    repeated boolean[];
    keeps_journal boolean;
    journals boolean[];
    declared jsonb[];
    -- For each job: whether a later one of this call replaces it, and the position of the earlier one that it replaces.
    are_replaced boolean[];
    replaced_positions int[];
BEGIN
    FOR i IN 1 .. cardinality(queue_names) LOOP
        declared[i] := {schema}.declared_options(queue_names[i]);
    END LOOP;
    IF array_remove(declared, NULL) <> '{}' THEN
        SELECT array_agg(CASE WHEN j.run_at IS NULL THEN coalesce(j.delay, (d ->> 'delay')::bigint) END),
                array_agg(CASE WHEN j.delay IS NULL THEN coalesce(j.run_at, (d ->> 'run_at')::bigint) END),
                array_agg(coalesce(j.priority, (d ->> 'priority')::bigint)),
                array_agg(coalesce(j.expires, (d ->> 'expires_after')::bigint)),
                array_agg(coalesce(j.attempts, (d ->> 'max_attempts')::bigint)),
                array_agg(coalesce(j.visibility, (d ->> 'visibility_timeout_s')::bigint)),
                array_agg(coalesce(j.backoff, (d ->> 'backoff_base_s')::bigint)),
                array_agg(coalesce(j.retention, (d ->> 'dead_letter_retention_s')::bigint)),
                CASE WHEN count(k.unique_key) > 0 THEN array_agg(k.unique_key) END, array_agg(coalesce(j.repeat, d ->> 'on_repeat')),
                CASE WHEN count(k.serial_key) > 0 THEN array_agg(k.serial_key) END,
                array_agg(coalesce(j.serial_limit, (d ->> 'serial_limit')::bigint)),
                CASE WHEN count(k.options) > 0 THEN array_agg(k.options) END
            INTO delays, run_ats, priorities, expiries, attempts_allowed, visibilities, backoffs, retentions, unique_keys, repeats,
                serial_keys, serial_limits, job_options
            FROM (SELECT declared[unnest(job_queues)], unnest(delays), unnest(run_ats), unnest(priorities), unnest(expiries),
                    unnest(attempts_allowed), unnest(visibilities), unnest(backoffs), unnest(retentions), unnest(unique_keys),
                    unnest(repeats), unnest(serial_keys), unnest(serial_limits), unnest(job_options))
                AS j (d, delay, run_at, priority, expires, attempts, visibility, backoff, retention, unique_key, repeat,
                    serial_key, serial_limit, options),
                LATERAL (SELECT CASE WHEN {schema}.may_have_idempotency_key(j.options) THEN j.unique_key
                        ELSE coalesce(j.unique_key, d ->> 'unique_key') END,
                    coalesce(j.serial_key, d ->> 'serial_key'), {schema}.with_declared_extras(j.options, d))
                AS k (unique_key, serial_key, options);
    END IF;

    IF unique_keys IS NOT NULL THEN
        PERFORM {schema}.lock_keys(queue_names, job_queues, unique_keys, true);
    END IF;
    FOR i IN 1 .. cardinality(queue_names) LOOP
        -- Transactions that were open at the same time may each have added the queue. The null rows say nothing of a journal.
        SELECT q.keeps_journal INTO keeps_journal FROM {schema}.queues q WHERE q.name = queue_names[i]
            ORDER BY q.keeps_journal LIMIT 1;
        IF NOT FOUND THEN
            INSERT INTO {schema}.queues VALUES (queue_names[i]);
        END IF;
        journals[i] := keeps_journal;
    END LOOP;
    IF unique_keys IS NOT NULL THEN
        IF cardinality(job_queues) > 64 AND {schema}.are_new_keys(queue_names, job_queues, unique_keys) THEN
            BEGIN
                RETURN {schema}.insert_jobs(now_s, queue_names, journals, job_queues, delays, run_ats,
                    priorities, expiries, attempts_allowed, visibilities, backoffs, retentions, boundaries,
                    payloads, unique_keys, repeats, serial_keys, serial_limits, trace_contexts, job_options);
            EXCEPTION WHEN unique_violation THEN
                -- A job has a key that `are_new_keys` has not seen.
                NULL;
            END;
        END IF;

        -- A job that this call replaces again stays out of the keys' index, where each later search would read its entry.
        -- A serializable transaction must not search for it by its id (CX-22).
        IF cardinality(job_queues) > 1 AND 'replace' = ANY (repeats) AND NOT {schema}.is_serializable() THEN
            SELECT array_agg(k.is_replaced ORDER BY k.position), array_agg(k.replaces ORDER BY k.position)
                INTO are_replaced, replaced_positions
                FROM (SELECT j.position, j.key IS NOT NULL AND lead(j.repeat) OVER same_key = 'replace' AS is_replaced,
                        CASE WHEN j.key IS NOT NULL AND j.repeat = 'replace' THEN lag(j.position) OVER same_key END AS replaces
                    FROM unnest(job_queues, unique_keys, repeats) WITH ORDINALITY AS j (queue, key, repeat, position)
                    WINDOW same_key AS (PARTITION BY queue_names[j.queue] COLLATE "C", j.key COLLATE "C" ORDER BY j.position)) k;
        END IF;

        -- One by one, because each job may have the key of an earlier one. The arrays are unnested, because a
        -- subscript reads an array with texts or nulls from its start.
        FOR job IN SELECT unnest(job_queues) AS queue, unnest(delays) AS delay, unnest(run_ats) AS run_at,
            unnest(priorities) AS priority, unnest(expiries) AS expires, unnest(attempts_allowed) AS attempts,
            unnest(visibilities) AS visibility, unnest(backoffs) AS backoff, unnest(retentions) AS retention,
            unnest(boundaries) AS boundary, unnest(payloads) AS payload, unnest(unique_keys) AS unique_key,
            unnest(repeats) AS repeat, unnest(serial_keys) AS serial_key,
            unnest(serial_limits) AS serial_limit, unnest(trace_contexts) AS trace_context,
            unnest(job_options) AS options, unnest(are_replaced) AS is_replaced, unnest(replaced_positions) AS replaces
        LOOP
            queue_name := queue_names[job.queue];
            start_s := coalesce({schema}.after(now_s, job.delay), job.run_at, now_s);
            IF NOT repeated[job.replaces] THEN
                PERFORM {schema}.cancel(queue_name, j.id) FROM {schema}.jobs j
                    WHERE j.id = ids[job.replaces] AND NOT {schema}.is_dying(j, now_s);
            END IF;

            -- The key may belong to a job that the transaction does not see. With a strict isolation level,
            -- that is a conflict.
            LOOP
                standing := {schema}.take_key(now_s, queue_name, job.unique_key, job.repeat, start_s,
                    {schema}.after(start_s, job.expires));
                is_repeat := standing IS NOT NULL;
                IF is_repeat THEN
                    IF {schema}.waits_for_standby() THEN
                        PERFORM FROM {schema}.queues q WHERE q.name = queue_name FOR KEY SHARE;
                    END IF;
                    EXIT;
                END IF;

                INSERT INTO {schema}.jobs AS j (id, queue, state, run_at, expires_at, priority, max_attempts,
                        visibility_timeout_s, backoff_base_s, dead_letter_retention_s, created_at, boundary,
                        payload, unique_key, former_key, key_until_done, serial_key, serial_limit, in_journal,
                        trace_context, options, tenant, tenant_limit)
                    VALUES (nextval('{schema}.job_id'), queue_name,
                        {schema}.first_state(job.serial_key, job.options), start_s,
                        {schema}.after(start_s, job.expires), coalesce(job.priority, 0), coalesce(job.attempts, 3),
                        coalesce(job.visibility, 300), coalesce(job.backoff, 5), job.retention, now_s, job.boundary, job.payload,
                        CASE WHEN job.is_replaced IS NOT TRUE THEN job.unique_key END, CASE WHEN job.is_replaced THEN job.unique_key END,
                        CASE WHEN job.unique_key IS NOT NULL THEN (job.repeat = 'skip_until_done') IS TRUE END,
                        job.serial_key, CASE WHEN job.serial_key IS NOT NULL THEN coalesce(job.serial_limit, 1) END,
                        journals[job.queue], job.trace_context,
                        job.options, {schema}.tenant(job.options), {schema}.tenant_limit(job.options))
                    ON CONFLICT (queue, unique_key) WHERE unique_key IS NOT NULL DO NOTHING
                    RETURNING {schema}.changed(j) INTO standing;
                CONTINUE WHEN NOT FOUND;

                IF job.serial_key IS NOT NULL THEN
                    INSERT INTO {schema}.changed_keys (queue, serial_key, serial_limit)
                        VALUES (queue_name, job.serial_key, coalesce(job.serial_limit, 1));
                END IF;
                IF job.options IS NOT NULL THEN
                    PERFORM {schema}.note_tenant(queue_name, {schema}.tenant(job.options));
                END IF;
                EXIT;
            END LOOP;
            ids := array_append(ids, standing);
            repeated := array_append(repeated, is_repeat);
        END LOOP;

        IF true = ANY (repeated) THEN
            PERFORM {schema}.note_repeats(repeated);
        END IF;
        RETURN ids;
    END IF;
    RETURN {schema}.insert_jobs(now_s, queue_names, journals, job_queues, delays, run_ats,
        priorities, expiries, attempts_allowed, visibilities, backoffs, retentions, boundaries,
        payloads, unique_keys, repeats, serial_keys, serial_limits, trace_contexts, job_options);
END $$;

-- Stores jobs in one insert, which fails if a unique key is taken. It runs with the settings of `enqueue`.
CREATE OR REPLACE FUNCTION {schema}.insert_jobs(
    now_s bigint, queue_names text[], journals boolean[], job_queues int[], delays bigint[], run_ats bigint[],
    priorities bigint[], expiries bigint[], attempts_allowed bigint[], visibilities bigint[],
    backoffs bigint[], retentions bigint[], boundaries bigint[], payloads bytea[], unique_keys text[],
    repeats text[], serial_keys text[], serial_limits bigint[], trace_contexts text[], job_options text[]
) RETURNS bigint[] LANGUAGE plpgsql
AS $$
DECLARE
    ids bigint[];
BEGIN
    -- These ids are drawn before the insert, so its trigger would come too late (see `counters.sql`).
    IF {schema}.job_ids_are_stale() THEN
        PERFORM {schema}.resume_job_ids();
    END IF;
    FOR i IN 1 .. cardinality(job_queues) LOOP
        ids[i] := nextval('{schema}.job_id');
    END LOOP;
    INSERT INTO {schema}.jobs (id, queue, state, run_at, expires_at, priority, max_attempts, visibility_timeout_s,
            backoff_base_s, dead_letter_retention_s, created_at, boundary, payload, serial_key, serial_limit, in_journal,
            trace_context, options, tenant, tenant_limit, unique_key, key_until_done)
        SELECT j.id, queue_names[j.queue], {schema}.first_state(j.serial_key, j.options), r.run_at,
            {schema}.after(r.run_at, j.expires), coalesce(j.priority, 0), coalesce(j.attempts, 3), coalesce(j.visibility, 300),
            coalesce(j.backoff, 5), j.retention, now_s, j.boundary, j.payload, j.serial_key,
            CASE WHEN j.serial_key IS NOT NULL THEN coalesce(j.serial_limit, 1) END,
            journals[j.queue], j.trace_context, j.options, {schema}.tenant(j.options), {schema}.tenant_limit(j.options),
            j.unique_key, CASE WHEN j.unique_key IS NOT NULL THEN (j.repeat = 'skip_until_done') IS TRUE END
        -- With `unnest` after FROM, the server would first copy each array into a table.
        FROM (SELECT unnest(ids), unnest(job_queues), unnest(delays), unnest(run_ats), unnest(priorities), unnest(expiries),
                unnest(attempts_allowed), unnest(visibilities), unnest(backoffs), unnest(retentions), unnest(boundaries),
                unnest(payloads), unnest(serial_keys), unnest(serial_limits),
                unnest(trace_contexts), unnest(job_options), unnest(unique_keys), unnest(repeats))
            AS j (id, queue, delay, run_at, priority, expires, attempts, visibility, backoff, retention, boundary,
                payload, serial_key, serial_limit, trace_context, options, unique_key, repeat),
            LATERAL (SELECT coalesce({schema}.after(now_s, j.delay), j.run_at, now_s) AS run_at) r;
    IF true = ANY (journals) THEN
        PERFORM {schema}.changed(j) FROM {schema}.jobs j WHERE j.id = ANY (ids) ORDER BY j.id;
    END IF;
    IF serial_keys IS NOT NULL THEN
        INSERT INTO {schema}.changed_keys (queue, serial_key, serial_limit)
            SELECT DISTINCT queue_names[k.queue], k.key, coalesce(k.most, 1)
            FROM unnest(job_queues, serial_keys, serial_limits) AS k (queue, key, most) WHERE k.key IS NOT NULL;
    END IF;
    IF job_options IS NOT NULL THEN
        PERFORM {schema}.note_tenant(t.queue, t.tenant) FROM (SELECT DISTINCT queue_names[k.queue] AS queue, {schema}.tenant(k.options) AS tenant
            FROM unnest(job_queues, job_options) AS k (queue, options)) t;
    END IF;
    RETURN ids;
END $$;

-- Return a job by its id.
CREATE OR REPLACE FUNCTION {schema}.live_job(job bigint) RETURNS SETOF {schema}.jobs LANGUAGE plpgsql STABLE
SET enable_seqscan = off
AS $$ BEGIN RETURN QUERY SELECT * FROM {schema}.jobs j WHERE j.id = job; END $$;
CREATE OR REPLACE FUNCTION {schema}.dead_job(job bigint) RETURNS SETOF {schema}.dead_jobs LANGUAGE plpgsql STABLE
SET enable_seqscan = off
AS $$ BEGIN RETURN QUERY SELECT * FROM {schema}.dead_jobs d WHERE d.id = job; END $$;

-- The queue of a live, dead or done job.
CREATE OR REPLACE FUNCTION {schema}.queue_of(job bigint) RETURNS text LANGUAGE plpgsql STABLE
SET enable_seqscan = off
AS $$
BEGIN
    RETURN coalesce((SELECT j.queue FROM {schema}.jobs j WHERE j.id = job), (SELECT d.queue FROM {schema}.dead_jobs d WHERE d.id = job),
        (SELECT d.queue FROM {schema}.done_jobs d WHERE d.id = job));
END $$;

-- Deletes a live job. Returns whether a worker has claimed it, and null if there is none.
CREATE OR REPLACE FUNCTION {schema}.cancel(queue_name text, job bigint) RETURNS boolean LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    was_claimed boolean;
    claim bigint;
    claimed_s bigint;
    deadline bigint;
BEGIN
    DELETE FROM {schema}.jobs j WHERE j.id = job AND j.queue = queue_name
        RETURNING {schema}.ended(j, 'cancelled'), j.worker IS NOT NULL, j.token, j.claimed_at, {schema}.deadline(j)
        INTO job, was_claimed, claim, claimed_s, deadline;
    IF FOUND THEN
        PERFORM {schema}.note_cancelled(job);
    END IF;
    IF was_claimed THEN
        INSERT INTO {schema}.cancelled_claims VALUES (job, claim, deadline) ON CONFLICT DO NOTHING;
        DELETE FROM {schema}.cancelled_claims c WHERE c.job_id = ANY (ARRAY(
            SELECT o.job_id FROM {schema}.cancelled_claims o WHERE o.expires_at < claimed_s FOR UPDATE SKIP LOCKED));
    END IF;
    RETURN was_claimed;
END $$;

-- Moves jobs to the dead ones, and returns their number. Without a reason, their attempts are used up.
CREATE OR REPLACE FUNCTION {schema}.move_to_dead(now_s bigint, ids bigint[], reason text) RETURNS bigint
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    moved bigint;
BEGIN
    WITH dead AS (DELETE FROM {schema}.jobs j WHERE j.id = ANY (ids)
        RETURNING j.*, {schema}.ended(j, 'dead', coalesce(reason, j.last_error, 'max attempts exceeded')))
    INSERT INTO {schema}.dead_jobs (id, queue, priority, run_at, attempts, max_attempts, visibility_timeout_s,
            backoff_base_s, dead_letter_retention_s, created_at, expires_at, boundary, died_at, delete_at, last_error,
            payload, serial_key, serial_limit, in_journal, unique_key, key_until_done, options, holds_key)
        SELECT d.id, d.queue, d.priority, d.run_at, d.attempts, d.max_attempts, d.visibility_timeout_s,
            d.backoff_base_s, d.dead_letter_retention_s, d.created_at, d.expires_at, d.boundary, now_s,
            {schema}.after(now_s, d.dead_letter_retention_s),
            coalesce(reason, d.last_error, 'max attempts exceeded'), d.payload, d.serial_key, d.serial_limit, d.in_journal,
            coalesce(d.unique_key, d.former_key), d.key_until_done, d.options,
            nullif(d.serial_key IS NOT NULL AND d.serial_limit = 1 AND coalesce(d.expires_at > now_s, true), false)
        FROM dead d;
    GET DIAGNOSTICS moved = ROW_COUNT;
    RETURN moved;
END $$;

-- Takes a lock that is free or expired. Returns the fence if the owner holds the lock now, else null, and in both cases the
-- time at which the lock expires.
CREATE OR REPLACE FUNCTION {schema}.try_lock(given_now bigint, lock_name text, new_owner text, ttl bigint)
RETURNS TABLE (held_fence bigint, held_until bigint, wait_ms bigint) LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    exact double precision := {schema}.exact_clock(given_now);
    now_s bigint := coalesce(given_now, floor(exact)::bigint);
    found_lock {schema}.locks;
BEGIN
    -- An attempt on a held lock only reads.
    SELECT * INTO found_lock FROM {schema}.locks l WHERE l.name = lock_name;
    IF NOT FOUND OR found_lock.owner IS NULL OR found_lock.expires_at <= now_s THEN
        INSERT INTO {schema}.locks AS l (name, fence, owner, expires_at, ttl)
            VALUES (lock_name, 1, new_owner, {schema}.after(now_s, try_lock.ttl), try_lock.ttl)
            ON CONFLICT (name) DO UPDATE
                SET fence = l.fence + 1, owner = excluded.owner, expires_at = excluded.expires_at, ttl = excluded.ttl
                WHERE l.owner IS NULL OR l.expires_at <= now_s
            RETURNING l.* INTO found_lock;
        IF NOT FOUND THEN
            SELECT * INTO found_lock FROM {schema}.locks l WHERE l.name = lock_name;
        ELSIF found_lock.timeline <> {schema}.timeline() THEN
            -- The timeline changes with a fail-over or restore, which may have lost higher fences (CX-12).
            UPDATE {schema}.locks l SET fence = {schema}.resumed(l.fence), timeline = {schema}.timeline() WHERE l.name = lock_name
                RETURNING l.* INTO found_lock;
        END IF;
    ELSIF found_lock.ttl IS NOT NULL
        AND found_lock.expires_at > {schema}.after({schema}.after({schema}.clock(given_now), found_lock.ttl), 2) THEN
        -- The clock was set back (CX-14). It is read after the row, so a renewal in between does not look like that.
        UPDATE {schema}.locks l SET expires_at = {schema}.after({schema}.clock(given_now), l.ttl)
            WHERE l.name = lock_name AND l.expires_at = found_lock.expires_at;
        SELECT * INTO found_lock FROM {schema}.locks l WHERE l.name = lock_name;
    END IF;
    IF found_lock.owner = new_owner THEN
        held_fence := found_lock.fence;
        -- The row lock makes this commit wait for the standby too, so a fail-over cannot lose a returned fence (DB-27).
        PERFORM FROM {schema}.locks l WHERE l.name = lock_name AND {schema}.waits_for_standby() FOR KEY SHARE;
    END IF;
    held_until := found_lock.expires_at;
    RETURN QUERY SELECT held_fence, held_until, {schema}.wait_ms(held_until, exact);
END $$;

-- Moves all expired jobs of a queue to the dead ones, claimed ones too, and deletes dead jobs past their retention. Returns
-- the number of jobs that died.
CREATE OR REPLACE FUNCTION {schema}.sweep(given_now bigint, queue_name text) RETURNS bigint
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    now_s bigint := {schema}.clock(given_now);
    died bigint;
    ids bigint[];
BEGIN
    ids := ARRAY(SELECT j.id FROM {schema}.jobs j
        WHERE j.queue = queue_name AND j.expires_at IS NOT NULL AND j.expires_at <= now_s);
    PERFORM {schema}.lock_keys_of_jobs(now_s, queue_name, ids);
    died := {schema}.move_to_dead(now_s, ARRAY(SELECT j.id FROM {schema}.jobs j
        WHERE j.id = ANY (ids) AND (j.expires_at <= now_s) IS TRUE ORDER BY j.id FOR UPDATE), 'expired');
    died := died + cardinality({schema}.expire_claims(now_s, queue_name, 9223372036854775807, 0));
    WITH gone AS (DELETE FROM {schema}.dead_jobs d WHERE d.queue = queue_name AND d.delete_at IS NOT NULL AND d.delete_at <= now_s
        RETURNING d.id) SELECT array_agg(g.id) INTO ids FROM gone g;
    PERFORM {schema}.forget_jobs(ids);
    RETURN died;
END $$;

-- Makes a dead job pending again, or all of a queue if `job` is null. Returns their ids. A job stays dead while another has
-- its unique key, and if it needs force (CP-23). One that has kept its serial key counts as begun, and goes first (CJ-64).
-- `among` restricts the jobs to these ascending ids.
CREATE OR REPLACE FUNCTION {schema}.revive(given_now bigint, queue_name text, job bigint,
    among bigint[] DEFAULT NULL, is_forced boolean DEFAULT false) RETURNS bigint[]
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    now_s bigint := {schema}.clock(given_now);
    keys text[];
    ids bigint[];
BEGIN
    IF job IS NOT NULL THEN
        among := ARRAY[job];
    ELSIF among IS NULL THEN
        among := ARRAY(SELECT s.id FROM {schema}.scan_jobs(now_s, queue_name, 'dead', NULL) s);
    END IF;
    -- A job that dies after this statement stays dead, because its key is not locked.
    SELECT coalesce(array_agg(d.id), '{}'), array_agg(d.unique_key) FILTER (WHERE d.unique_key IS NOT NULL)
        INTO among, keys FROM {schema}.dead_jobs d
        WHERE d.id = ANY (among) AND (d.queue = queue_name) IS TRUE
            AND (is_forced OR NOT EXISTS (SELECT FROM {schema}.job_steps s WHERE s.job_id = d.id AND s.name = '(compensated)' OFFSET 0));
    PERFORM {schema}.lock_queue_keys(queue_name, keys);
    PERFORM {schema}.free_key(now_s, queue_name, key) FROM unnest(keys) key;

    WITH pending AS (INSERT INTO {schema}.jobs AS j (id, queue, state, run_at, priority, max_attempts, visibility_timeout_s,
                backoff_base_s, dead_letter_retention_s, created_at, boundary, last_error, payload, serial_key, serial_limit,
                in_journal, unique_key, key_until_done, options, tenant, tenant_limit, sleeps_on, notes_end)
            SELECT r.id, r.queue, {schema}.first_state(CASE WHEN r.holds_key IS NOT TRUE THEN r.serial_key END, r.options), now_s, r.priority,
                r.max_attempts, r.visibility_timeout_s, r.backoff_base_s, r.dead_letter_retention_s, r.created_at, r.boundary,
                r.last_error, r.payload, r.serial_key, r.serial_limit, r.in_journal, r.unique_key, r.key_until_done,
                r.options, {schema}.tenant(r.options), {schema}.tenant_limit(r.options), CASE WHEN r.holds_key THEN '' END,
                coalesce((SELECT true FROM {schema}.job_steps s WHERE s.job_id = r.id LIMIT 1),
                    (SELECT true FROM {schema}.job_children c WHERE c.child_id = r.id))
            FROM {schema}.dead_jobs r WHERE r.id = ANY (among) ORDER BY r.id FOR UPDATE OF r
            ON CONFLICT DO NOTHING RETURNING {schema}.changed(j) AS id, j.serial_key, j.serial_limit, j.tenant),
        keys AS (INSERT INTO {schema}.changed_keys (queue, serial_key, serial_limit)
            SELECT DISTINCT queue_name, p.serial_key, p.serial_limit FROM pending p WHERE p.serial_key IS NOT NULL
            UNION SELECT queue_name, p.tenant, 0 FROM pending p WHERE p.tenant IS NOT NULL)
    SELECT array_agg(p.id) INTO ids FROM pending p;
    DELETE FROM {schema}.dead_jobs d WHERE d.id = ANY (ids);
    UPDATE {schema}.job_children c SET ended = NULL WHERE c.child_id = ANY (ids);
    RETURN ids;
END $$;

-- Redriven jobs with steps treat their unique keys as running jobs do (CI-02). With a serial key, `sleeps_on` would also
-- say that a job has its place, so it stays as it is there.
CREATE OR REPLACE FUNCTION {schema}.mark_begun(ids bigint[]) RETURNS void LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    UPDATE {schema}.jobs j SET former_key = j.unique_key, unique_key = CASE WHEN j.key_until_done THEN j.unique_key END,
            sleeps_on = CASE WHEN j.serial_key IS NULL THEN '' ELSE j.sleeps_on END
        WHERE j.id = ANY (ids) AND CASE WHEN j.unique_key IS NOT NULL THEN j.sleeps_on IS NOT NULL OR EXISTS (SELECT FROM {schema}.job_steps s
            WHERE s.job_id = j.id AND (s.begin_order IS NOT NULL OR s.signal_order IS NULL) OFFSET 0) END;
END $$;

-- Redrives a dead job, or all of a queue if `job` is null. Returns their number.
CREATE OR REPLACE FUNCTION {schema}.redrive(given_now bigint, queue_name text, job bigint) RETURNS bigint LANGUAGE plpgsql
AS $$
DECLARE
    ids bigint[] := {schema}.revive(given_now, queue_name, job);
BEGIN
    PERFORM {schema}.note_redrives({schema}.clock(given_now), ids), {schema}.mark_begun(ids);
    RETURN coalesce(cardinality(ids), 0);
END $$;

-- Returns the number of jobs of each queue by state, the time since which its oldest ready job is due, and the current time.
-- The indexes have all columns that this needs. The server reads only them, as far as the tables were vacuumed since their
-- last change.
CREATE OR REPLACE FUNCTION {schema}.counts(given_now bigint) RETURNS TABLE (
    queue text, ready bigint, scheduled bigint, running bigint, dead bigint, oldest bigint, now_s bigint
) LANGUAGE plpgsql
SET jit = off SET enable_nestloop = off
AS $$
#variable_conflict use_column
BEGIN
    now_s := {schema}.clock(given_now);
    RETURN QUERY WITH batches AS MATERIALIZED (
            SELECT b.queue, ARRAY(SELECT j.id FROM {schema}.batch_jobs(b) j) AS ids FROM {schema}.batch_claims b)
        SELECT q.name, coalesce(p.ready, 0) + coalesce(w.ready, 0),
            coalesce(p.scheduled, 0) + coalesce(w.scheduled, 0),
            coalesce(c.claimed, 0) + coalesce(f.claimed, 0) + coalesce(e.claimed, 0) + coalesce(b.claimed, 0),
            coalesce(d.dead, 0), least(p.oldest, w.oldest), now_s
        FROM (SELECT DISTINCT name FROM {schema}.queues) q
        LEFT JOIN (SELECT j.queue, count(*) FILTER (WHERE j.run_at <= now_s) AS ready,
                count(*) FILTER (WHERE j.run_at > now_s) AS scheduled,
                min(j.run_at) FILTER (WHERE j.run_at <= now_s) AS oldest
            FROM {schema}.jobs j
            WHERE j.state IN ('pending', 'expired_claim') AND NOT EXISTS (SELECT FROM (
                SELECT e.id FROM {schema}.jobs e WHERE e.state = 'expired_claim'
                UNION ALL SELECT unnest(ARRAY(SELECT unnest(b.ids) FROM batches b))) x WHERE x.id = j.id)
            GROUP BY j.queue) p ON p.queue = q.name
        LEFT JOIN (SELECT j.queue, count(*) FILTER (WHERE j.run_at <= now_s) AS ready,
                count(*) FILTER (WHERE j.run_at > now_s) AS scheduled,
                min(j.run_at) FILTER (WHERE j.run_at <= now_s) AS oldest
            FROM {schema}.jobs j WHERE j.state IN ('waiting', 'tenant_waiting') AND {schema}.lacks_turn(j)
            GROUP BY j.queue) w
            ON w.queue = q.name
        LEFT JOIN (SELECT j.queue, count(*) AS claimed FROM {schema}.jobs j WHERE j.state = 'processing'
            GROUP BY j.queue) c ON c.queue = q.name
        LEFT JOIN (SELECT j.queue, count(*) AS claimed FROM {schema}.jobs j WHERE j.state = 'final_attempt'
            GROUP BY j.queue) f ON f.queue = q.name
        LEFT JOIN (SELECT j.queue, count(*) AS claimed FROM {schema}.jobs j WHERE j.state = 'expired_claim'
            GROUP BY j.queue) e ON e.queue = q.name
        LEFT JOIN (SELECT x.queue, sum(cardinality(x.ids)) AS claimed FROM batches x GROUP BY x.queue) b ON b.queue = q.name
        LEFT JOIN (SELECT x.queue, count(*) AS dead FROM {schema}.dead_jobs x GROUP BY x.queue) d ON d.queue = q.name;
END $$;
