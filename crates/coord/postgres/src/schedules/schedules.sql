-- The functions that add and remove schedules (CD-01, CD-10).

-- Adds or replaces a schedule, and returns its next boundary, which stays unless the specification changes (CD-03). Returns null if it
-- may not replace the schedule of another queue (CD-09). `schedule` is the JSON of `CheckedSchedule` in Rust.
CREATE OR REPLACE FUNCTION {schema}.store_schedule(schedule json, wakes boolean DEFAULT true) RETURNS bigint LANGUAGE plpgsql VOLATILE
AS $$
DECLARE
    next_boundary bigint;
BEGIN
    INSERT INTO {schema}.schedules AS s (name, spec, next_at, queue, priority, expires_s, max_attempts, visibility_timeout_s,
            backoff_base_s, dead_letter_retention_s, payload, keys, options)
        SELECT n.name, n.spec, n.next_at, n.queue, n.priority, n.expires_s, n.max_attempts, n.visibility_timeout_s,
            n.backoff_base_s, n.dead_letter_retention_s, decode(n.payload, 'hex'), n.keys, n.options
        FROM json_to_record(schedule) AS n (name text, spec text, next_at bigint, queue text, priority bigint, expires_s bigint,
            max_attempts bigint, visibility_timeout_s bigint, backoff_base_s bigint, dead_letter_retention_s bigint, payload text,
            keys text, options text)
        ON CONFLICT (name) DO UPDATE SET next_at = CASE WHEN s.spec = excluded.spec THEN s.next_at ELSE excluded.next_at END,
            spec = excluded.spec, queue = excluded.queue, priority = excluded.priority, expires_s = excluded.expires_s,
            max_attempts = excluded.max_attempts, visibility_timeout_s = excluded.visibility_timeout_s,
            backoff_base_s = excluded.backoff_base_s, dead_letter_retention_s = excluded.dead_letter_retention_s,
            payload = excluded.payload, keys = excluded.keys, options = excluded.options
            WHERE s.queue = excluded.queue OR (schedule ->> 'may_change_queue')::boolean
        RETURNING s.next_at INTO next_boundary;
    PERFORM {schema}.wake_own('schedules') WHERE wakes;
    RETURN next_boundary;
END $$;

-- Removes a schedule, and returns whether it existed.
CREATE OR REPLACE FUNCTION {schema}.remove_schedule(name text, wakes boolean DEFAULT true) RETURNS boolean LANGUAGE plpgsql VOLATILE
SET enable_seqscan = off
AS $$
BEGIN
    DELETE FROM {schema}.schedules s WHERE s.name = remove_schedule.name;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    PERFORM {schema}.wake_own('schedules') WHERE wakes;
    RETURN true;
END $$;

-- Locks and returns the schedules that have been due longest, without the `unknown` ones. The result ends after `most` schedules, or
-- with the one whose payload brings the total to `max_bytes`. A schedule that an open transaction has changed waits for its end.
CREATE OR REPLACE FUNCTION {schema}.due_schedules(now_s bigint, most bigint, max_bytes bigint, unknown text[])
RETURNS SETOF {schema}.schedules LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    due {schema}.schedules;
BEGIN
    FOR due IN SELECT * FROM {schema}.schedules s WHERE NOT s.paused AND s.next_at <= now_s AND s.name <> ALL (unknown)
        ORDER BY s.next_at, s.name LIMIT most FOR UPDATE SKIP LOCKED
    LOOP
        RETURN NEXT due;
        max_bytes := max_bytes - octet_length(due.payload);
        EXIT WHEN max_bytes <= 0;
    END LOOP;
END $$;

-- Moves the fired schedules to their next boundaries, and returns the earliest one of all but the `unknown` schedules. If none has
-- fired, any that are due are locked, and are tried again in a second.
CREATE OR REPLACE FUNCTION {schema}.advance_schedules(now_s bigint, names text[], boundaries bigint[], unknown text[])
RETURNS bigint LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    FOR i IN 1 .. cardinality(names) LOOP
        UPDATE {schema}.schedules s SET next_at = boundaries[i] WHERE s.name = names[i];
    END LOOP;
    RETURN (SELECT greatest(s.next_at, CASE WHEN names = '{}' THEN {schema}.after(now_s, 1) END) FROM {schema}.schedules s
        WHERE NOT s.paused AND s.name <> ALL (unknown) ORDER BY s.next_at LIMIT 1);
END $$;
