-- Bookmarks keep claims and polls cheap while an old snapshot blocks the vacuum (CQ-21 to CQ-24).
--
-- The entries of finished jobs then pile up at the head of each index, and a search from the head reads them
-- all. A bookmark says where the live rows of a queue are, so that searches can start there. The client keeps
-- it between calls (`bookmarks.rs`), because a row that stored it would pile up versions too.
--
-- Three invariants make a search from a bookmark find the same jobs as one from the head:
--
-- 1. A bookmark is true of all rows that its snapshot sees, whether they are locked or not. It does not
--    depend on the clock, on wakes, or on which jobs its owner has claimed.
-- 2. A transaction that inserts a row, or moves it in an index, stamps it with its id in `written_by`. A
--    default and a trigger do that, so it includes plain SQL. Deletions need no stamp.
-- 3. Before each use, `advance_bookmark` adds the rows of all transactions that the snapshot did not see.
--    It is STABLE, so all its reads share one snapshot, which becomes that of the new bookmark.
--
-- So a client reads each dead entry a few times, and not once for every claim. The jobs of a batch claim would look
-- ready to a bookmark, so its owner splits those claims first, and makes none.

DO $$
BEGIN
    -- A place in the index `jobs_claimable`.
    CREATE TYPE {schema}.job_position AS (priority bigint, run_at bigint, turn bigint, id bigint);

    CREATE TYPE {schema}.bookmark AS (
        -- The start of the server and the table of jobs. Elsewhere, transaction ids mean something else.
        origin text,
        -- The snapshot saw all transactions below `next_writer`, except for `open_writers`.
        next_writer xid8,
        open_writers xid8[],
        -- Each claimable job is in `front`, or at or after the bound of its priority. The list lets a bound
        -- pass a locked job, and stay where it is when an old job comes back. `bounds` has all priorities, in
        -- descending order. A bound without an id means that `front` has all jobs of its priority.
        front bigint[],
        bounds {schema}.job_position[],
        -- Lower bounds for the deadlines of claims, the expiries of unclaimed jobs and the ids of unsettled
        -- keys, or null if there are none. A time that has passed is exact, and so is the id.
        first_deadline bigint,
        first_expiry bigint,
        first_unsettled bigint,
        -- The jobs that count towards the queue's concurrency limit, or null if it has no limit.
        running bigint[],
        -- For polls: the earliest start of a claimable job, and the highest priority of one that is due.
        first_start bigint,
        top_priority bigint
    );
EXCEPTION WHEN duplicate_object THEN
    -- An upgrade that changes these types drops them first.
    NULL;
END $$;

CREATE OR REPLACE FUNCTION {schema}.stamp_job() RETURNS trigger LANGUAGE plpgsql
AS $$
BEGIN
    NEW.written_by := pg_current_xact_id();
    RETURN NEW;
END $$;
DO $$
BEGIN
    IF {schema}.lacks_trigger('{schema}.jobs', 'jobs_stamp') THEN
        -- Claims set the stamp themselves, which saves them the call.
        CREATE TRIGGER jobs_stamp
            BEFORE UPDATE OF id, queue, state, priority, run_at, turn, claim_expires_at, expires_at ON {schema}.jobs
            FOR EACH ROW WHEN (NEW.written_by IS DISTINCT FROM pg_current_xact_id())
            EXECUTE FUNCTION {schema}.stamp_job();
        ALTER TABLE {schema}.jobs ENABLE ALWAYS TRIGGER jobs_stamp;
    END IF;
END $$;

-- Advancing a bookmark searches each priority, so a queue with more than these gets none.
CREATE OR REPLACE FUNCTION {schema}.max_bounds() RETURNS int LANGUAGE sql IMMUTABLE AS $$ SELECT 100 $$;

-- Starts a bookmark at the heads of the indexes.
CREATE OR REPLACE FUNCTION {schema}.new_bookmark(queue_name text) RETURNS {schema}.bookmark
LANGUAGE plpgsql STABLE
AS $$
DECLARE
    smallest CONSTANT bigint := -9223372036854775807 - 1;
    below bigint := 9223372036854775807;
    head {schema}.job_position;
    mark {schema}.bookmark;
BEGIN
    FOR i IN 0 .. {schema}.max_bounds() LOOP
        SELECT j.priority, j.run_at, j.turn, j.id INTO head FROM {schema}.jobs j
            WHERE j.queue = queue_name AND j.state IN ('pending', 'expired_claim') AND j.priority <= below
            ORDER BY j.priority DESC, j.run_at, j.turn, j.id LIMIT 1;
        EXIT WHEN NOT FOUND;
        mark.bounds := mark.bounds || head;
        EXIT WHEN head.priority = smallest;
        below := head.priority - 1;
    END LOOP;

    mark.first_deadline := smallest;
    mark.first_expiry := smallest;
    mark.first_unsettled := smallest;
    RETURN mark;
END $$;

-- Adds newly claimable jobs to a bookmark, and moves each bound past the first live job, if that is due.
-- Returns null if there are too many priorities.
--
-- Here and below, a CASE around a state keeps the planner on the primary key.
CREATE OR REPLACE FUNCTION {schema}.advance_bounds(
    now_s bigint, queue_name text, mark {schema}.bookmark, arrivals {schema}.job_position[]
) RETURNS {schema}.bookmark LANGUAGE plpgsql STABLE
AS $$
DECLARE
    -- The most jobs of one priority in `front`. Each costs every claim two lookups.
    max_listed CONSTANT int := 100;
    listed int;
    -- Some jobs that are not due are listed too. A bound that moved back to one of them would have to pass the
    -- cancelled jobs behind it again (CQ-26).
    max_delayed CONSTANT int := 20;
    delayed int;
    front bigint[] := '{}';
    bounds {schema}.job_position[] := '{}';
    bound {schema}.job_position;
    job record;
BEGIN
    mark.first_start := NULL;
    mark.top_priority := NULL;

    FOR job IN SELECT DISTINCT ON (c.priority, c.run_at, c.turn, c.id) c.* FROM (
            SELECT a.*, false AS is_at_bound FROM unnest(arrivals) a
            UNION ALL SELECT j.priority, j.run_at, j.turn, j.id, false FROM {schema}.jobs j
                WHERE j.id = ANY (mark.front)
                    AND CASE WHEN j.queue = queue_name THEN j.state IN ('pending', 'expired_claim') END
            UNION ALL SELECT f.*, true FROM unnest(mark.bounds) b, LATERAL (
                SELECT j.priority, j.run_at, j.turn, j.id FROM {schema}.jobs j
                WHERE j.queue = queue_name AND j.state IN ('pending', 'expired_claim')
                    AND j.priority = b.priority AND (j.run_at, j.turn, j.id) >= (b.run_at, b.turn, b.id)
                ORDER BY j.run_at, j.turn, j.id LIMIT 1) f
                WHERE b.id IS NOT NULL) c
        ORDER BY c.priority DESC, c.run_at, c.turn, c.id, c.is_at_bound DESC
    LOOP
        IF job.priority IS DISTINCT FROM bound.priority THEN
            IF cardinality(bounds) = {schema}.max_bounds() THEN
                RETURN NULL;
            END IF;
            bound := ROW(job.priority, NULL, NULL, NULL);
            bounds := bounds || bound;
            listed := 0;
            delayed := 0;
            mark.first_start := least(mark.first_start, job.run_at);
            IF job.run_at <= now_s THEN
                mark.top_priority := coalesce(mark.top_priority, job.priority);
            END IF;
        END IF;
        CONTINUE WHEN bound.id IS NOT NULL;

        delayed := delayed + (job.run_at > now_s)::int;
        IF job.run_at > now_s AND job.is_at_bound OR delayed > max_delayed OR listed = max_listed THEN
            bound := ROW(job.priority, job.run_at, job.turn, job.id);
        ELSE
            front := front || job.id;
            listed := listed + 1;
            -- Only the job at the old bound can have successors that this loop does not see.
            CONTINUE WHEN NOT job.is_at_bound;
            bound := ROW(job.priority, job.run_at, job.turn, {schema}.after(job.id, 1));
        END IF;
        bounds[cardinality(bounds)] := bound;
    END LOOP;

    mark.front := front;
    mark.bounds := bounds;
    RETURN mark;
END $$;

-- Brings a bookmark up to date, or makes a new one if it is null or not from this database. Returns null if
-- the queue cannot have one. The result may be kept only if the transaction commits.
CREATE OR REPLACE FUNCTION {schema}.advance_bookmark(
    now_s bigint, queue_name text, mark {schema}.bookmark, has_limit boolean
) RETURNS {schema}.bookmark LANGUAGE plpgsql STABLE
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
SET enable_nestloop = on
AS $$
DECLARE
    origin text := concat(
        extract(epoch FROM pg_postmaster_start_time()), '/', '{schema}.jobs'::regclass::oid);
    seen pg_snapshot := pg_current_snapshot();
    next_writer xid8 := pg_snapshot_xmax(seen);
    -- A snapshot does not list its own transaction, which may have written already and may write more.
    own xid8[] := array_remove(ARRAY[pg_current_xact_id_if_assigned()], NULL);
    late_writers xid8[];
    arrivals {schema}.job_position[];
    claimed bigint[];
BEGIN
    IF mark.origin = origin AND mark.next_writer <= next_writer THEN
        late_writers := own || ARRAY(
            SELECT w FROM unnest(mark.open_writers) w WHERE pg_visible_in_snapshot(w, seen));

        SELECT array_agg(ROW(w.priority, w.run_at, w.turn, w.id)::{schema}.job_position)
                    FILTER (WHERE w.state IN ('pending', 'expired_claim')),
                array_agg(w.id) FILTER (WHERE is_claimed),
                least(mark.first_deadline, min(w.claim_expires_at) FILTER (WHERE is_claimed)),
                least(mark.first_expiry, min(w.expires_at) FILTER (WHERE NOT is_claimed))
            INTO arrivals, claimed, mark.first_deadline, mark.first_expiry
            FROM (SELECT * FROM {schema}.jobs j WHERE j.queue = queue_name
                    AND j.written_by >= mark.next_writer AND j.written_by < next_writer
                UNION ALL SELECT l.* FROM unnest(late_writers) writer, LATERAL (SELECT * FROM {schema}.jobs j
                    WHERE j.queue = queue_name AND j.written_by = writer OFFSET 0) l) w,
                LATERAL (SELECT w.state IN ('processing', 'final_attempt') AS is_claimed) c;

        -- The OFFSET keeps the planner from searching the primary key from the head of the queue.
        SELECT least(mark.first_unsettled, min(w.id)) INTO mark.first_unsettled
            FROM (SELECT u.id, u.queue FROM {schema}.unsettled_keys u
                    WHERE u.written_by >= mark.next_writer AND u.written_by < next_writer
                UNION ALL SELECT u.id, u.queue FROM {schema}.unsettled_keys u
                    WHERE u.written_by = ANY (late_writers) OFFSET 0) w
            WHERE w.queue = queue_name;
    ELSE
        mark := {schema}.new_bookmark(queue_name);
    END IF;

    mark := {schema}.advance_bounds(now_s, queue_name, mark, arrivals);
    IF mark IS NULL THEN
        RETURN NULL;
    END IF;

    IF mark.first_deadline < now_s THEN
        mark.first_deadline := least(
            (SELECT j.claim_expires_at FROM {schema}.jobs j WHERE j.queue = queue_name
                AND j.state = 'processing' AND j.claim_expires_at >= mark.first_deadline ORDER BY 1 LIMIT 1),
            (SELECT j.claim_expires_at FROM {schema}.jobs j WHERE j.queue = queue_name
                AND j.state = 'final_attempt' AND j.claim_expires_at >= mark.first_deadline
                ORDER BY 1 LIMIT 1));
    END IF;
    IF mark.first_expiry <= now_s THEN
        mark.first_expiry := (SELECT j.expires_at FROM {schema}.jobs j WHERE j.queue = queue_name
            AND j.state IN ('pending', 'expired_claim', 'waiting', 'tenant_waiting')
            AND j.expires_at >= mark.first_expiry ORDER BY 1 LIMIT 1);
    END IF;
    IF mark.first_unsettled IS NOT NULL THEN
        mark.first_unsettled := (SELECT u.id FROM {schema}.unsettled_keys u
            WHERE u.queue = queue_name AND u.id >= mark.first_unsettled ORDER BY 1 LIMIT 1);
    END IF;

    IF NOT has_limit THEN
        mark.running := NULL;
    ELSIF mark.running IS NULL THEN
        mark.running := ARRAY(
            SELECT j.id FROM {schema}.jobs j WHERE j.queue = queue_name AND j.state = 'processing'
            UNION ALL
            SELECT j.id FROM {schema}.jobs j WHERE j.queue = queue_name AND j.state = 'final_attempt');
    ELSE
        mark.running := ARRAY(SELECT j.id FROM {schema}.jobs j WHERE j.id = ANY (mark.running || claimed)
            AND CASE WHEN j.queue = queue_name THEN j.state IN ('processing', 'final_attempt') END);
    END IF;
    IF has_limit THEN
        mark.running := mark.running || ARRAY(SELECT ({schema}.batch_jobs(b)).id FROM {schema}.batch_claims b WHERE b.queue = queue_name);
    END IF;

    mark.origin := origin;
    mark.next_writer := next_writer;
    mark.open_writers := own || ARRAY(SELECT pg_snapshot_xip(seen));
    RETURN mark;
END $$;

-- True if a claim must first change expired claims, expired jobs or unsettled keys. See `overdue`.
CREATE OR REPLACE FUNCTION {schema}.has_overdue(now_s bigint, mark {schema}.bookmark) RETURNS boolean
LANGUAGE sql IMMUTABLE
AS $$ SELECT (mark.first_deadline < now_s OR mark.first_expiry <= now_s OR mark.first_unsettled IS NOT NULL)
    IS TRUE $$;

-- Locks the first ready jobs with at least the `lowest` priority, and returns them as `picked` in `claim_many`.
CREATE OR REPLACE FUNCTION {schema}.pick_from_bookmark(
    now_s bigint, queue_name text, mark {schema}.bookmark, wanted bigint, lowest bigint, isolate boolean
) RETURNS bigint[] LANGUAGE plpgsql
AS $$
DECLARE
    bound {schema}.job_position;
    picked bigint[] := '{}';
    missing bigint := wanted;
BEGIN
    FOREACH bound IN ARRAY mark.bounds LOOP
        EXIT WHEN missing <= 0 OR bound.priority < lowest OR mark.top_priority IS NULL;
        CONTINUE WHEN bound.priority > mark.top_priority;

        picked := picked || ARRAY(SELECT {schema}.pick(j, j.crash, isolate) FROM {schema}.jobs j
            WHERE j.id = ANY (mark.front) AND j.priority = bound.priority
                AND CASE WHEN j.queue = queue_name THEN {schema}.is_ready(j, now_s) END
            ORDER BY j.run_at, j.turn, j.id LIMIT missing FOR UPDATE SKIP LOCKED);
        missing := wanted - cardinality(picked) / 5;
        CONTINUE WHEN missing = 0 OR bound.id IS NULL;

        -- A listed job may have moved since the bookmark's snapshot, and must not be picked twice.
        picked := picked || ARRAY(SELECT {schema}.pick(j, j.crash, isolate) FROM {schema}.jobs j
            WHERE j.queue = queue_name AND j.priority = bound.priority AND {schema}.is_ready(j, now_s)
                AND (j.run_at, j.turn, j.id) >= (bound.run_at, bound.turn, bound.id)
                AND j.id <> ALL (mark.front)
            ORDER BY j.run_at, j.turn, j.id LIMIT missing FOR UPDATE SKIP LOCKED);
        missing := wanted - cardinality(picked) / 5;
    END LOOP;
    RETURN picked;
END $$;

-- As `poll_queues`, with a bookmark or a null for each queue. A time in the future may be too early, for
-- example the deadline of a job that is done. The poll at that time then gives the next one.
CREATE OR REPLACE FUNCTION {schema}.poll_bookmarks(given_now bigint, queue_names text[], bookmarks text[])
RETURNS TABLE (ready_at bigint, wait_ms bigint, top_priority bigint, bookmark text) LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    exact double precision := {schema}.exact_clock(given_now);
    now_s bigint := coalesce(given_now, floor(exact)::bigint);
    concurrency bigint;
    mark {schema}.bookmark;
BEGIN
    FOR i IN 1 .. cardinality(queue_names) LOOP
        SELECT s.concurrency INTO concurrency FROM {schema}.queue_settings s WHERE s.queue = queue_names[i];
        PERFORM {schema}.split_batch_claim(b) FROM {schema}.batch_claims b WHERE b.queue = queue_names[i];
        mark := {schema}.advance_bookmark(
            now_s, queue_names[i], bookmarks[i]::{schema}.bookmark, concurrency IS NOT NULL);
        IF mark.first_unsettled IS NOT NULL THEN
            PERFORM {schema}.settle_keys(now_s, queue_names[i], mark.first_unsettled);
            mark := {schema}.advance_bookmark(now_s, queue_names[i], mark, concurrency IS NOT NULL);
        END IF;

        IF mark IS NULL THEN
            RETURN QUERY SELECT p.*, NULL::text FROM {schema}.poll_queues(given_now, queue_names[i:i]) p;
        ELSIF {schema}.has_overdue(now_s, mark) THEN
            RETURN QUERY SELECT now_s, 0::bigint, NULL::bigint, mark::text;
        ELSE
            ready_at := least({schema}.after(mark.first_deadline, 1), mark.first_expiry,
                {schema}.allowed_from(now_s, queue_names[i], mark.first_start, cardinality(mark.running)));
            RETURN QUERY SELECT CASE WHEN ready_at < now_s THEN now_s ELSE ready_at END,
                {schema}.wait_ms(ready_at, exact), mark.top_priority, mark::text;
        END IF;
    END LOOP;
END $$;
