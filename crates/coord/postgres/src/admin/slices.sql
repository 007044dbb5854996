-- Bulk operations in slices (CX-16). Each function takes ascending ids, and checks that each job still
-- qualifies. `IS TRUE` keeps the planner from using the queue's index instead of the primary key.

CREATE OR REPLACE FUNCTION {schema}.redrive_slice(selected_at bigint, queue_name text, ids bigint[],
    OUT changed bigint, OUT blocked bigint) LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    revived bigint[] := {schema}.revive(selected_at, queue_name, NULL, ids);
BEGIN
    PERFORM {schema}.note_redrives(selected_at, revived), {schema}.mark_begun(revived);
    changed := coalesce(cardinality(revived), 0);
    blocked := (SELECT count(*) FROM {schema}.dead_jobs d WHERE d.id = ANY (ids));
END $$;

-- Deletes dead jobs. If `due_at` is not null, it deletes only those whose retention is over at that time.
CREATE OR REPLACE FUNCTION {schema}.purge_slice(due_at bigint, queue_name text, ids bigint[])
RETURNS bigint LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    deleted bigint[];
BEGIN
    WITH gone AS (DELETE FROM {schema}.dead_jobs d WHERE d.id = ANY (ids)
        AND (d.queue = queue_name AND (due_at IS NULL OR d.delete_at <= due_at)) IS TRUE RETURNING d.id)
    SELECT array_agg(g.id) INTO deleted FROM gone g;

    PERFORM {schema}.forget_jobs(deleted);
    RETURN coalesce(cardinality(deleted), 0);
END $$;

CREATE OR REPLACE FUNCTION {schema}.sweep_slice(given_now bigint, queue_name text, ids bigint[])
RETURNS bigint LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    now_s bigint := {schema}.clock(given_now);
    expired bigint[];
    exhausted bigint[];
    died bigint;
BEGIN
    PERFORM {schema}.lock_keys_of_jobs(now_s, queue_name, ids);
    SELECT array_agg(c.id) FILTER (WHERE c.is_expired), array_agg(c.id) FILTER (WHERE NOT c.is_expired)
        INTO expired, exhausted
        FROM (SELECT j.id, (j.expires_at <= now_s) IS TRUE AS is_expired FROM {schema}.jobs j
            WHERE j.id = ANY (ids) AND (j.queue = queue_name AND (j.expires_at <= now_s
                OR j.state = 'final_attempt' AND j.claim_expires_at < now_s)) IS TRUE
            ORDER BY j.id FOR UPDATE) c;

    died := {schema}.move_to_dead(now_s, expired, 'expired') + {schema}.move_to_dead(now_s, exhausted, NULL);
    PERFORM {schema}.purge_slice(now_s, queue_name, ids);
    RETURN died;
END $$;
