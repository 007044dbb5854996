-- Acknowledgements (CQ-03). What functions.sql says of plans holds here too.

-- Deletes the jobs whose claims have not expired. Returns the positions of those claims in `ids`.
--
-- With `counts`, an element of `queues`, `tokens` and `workers` stands for so many consecutive ids. Each such group costs a
-- statement, but needs no join, which is half of the cost for a job.
CREATE OR REPLACE FUNCTION {schema}.ack(
    given_now bigint, queues text[], ids bigint[], tokens bigint[], workers text[], counts int[] DEFAULT NULL
) RETURNS SETOF bigint LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan SET enable_nestloop = off
AS $$
DECLARE
    now_s bigint := {schema}.clock(given_now);
    ids_before int := 0;
    group_ids bigint[];
    queue_name text;
    claim bigint;
    claimed_by text;
    acked bigint[];
    from_batch bigint;
BEGIN
    IF counts IS NULL THEN
        RETURN QUERY WITH done AS (DELETE FROM {schema}.jobs j
            USING unnest(queues, ids, tokens, workers) WITH ORDINALITY AS c (queue, id, token, worker, rank)
            WHERE j.id = ANY (ids) AND j.id = c.id AND {schema}.is_held(j, c.queue, c.token, c.worker, now_s)
            RETURNING c.rank, {schema}.ended(j, 'done', NULL, now_s)) SELECT d.rank FROM done d;
        RETURN;
    END IF;

    FOR i IN 1 .. cardinality(counts) LOOP
        group_ids := ids[ids_before + 1 : ids_before + counts[i]];
        queue_name := queues[i];
        claim := tokens[i];
        claimed_by := workers[i];
        WITH done AS (DELETE FROM {schema}.jobs j
            WHERE j.id = ANY (group_ids) AND {schema}.is_held(j, queue_name, claim, claimed_by, now_s) IS TRUE
            RETURNING {schema}.ended(j, 'done', NULL, now_s) AS id, {schema}.is_in_batch(j) AS is_in_batch)
        SELECT array_agg(d.id), count(*) FILTER (WHERE d.is_in_batch) INTO acked, from_batch FROM done d;
        IF from_batch > 0 THEN
            PERFORM {schema}.leave_batch_claim(queue_name, claim, from_batch);
        END IF;

        IF cardinality(acked) = counts[i] THEN
            FOR rank IN ids_before + 1 .. ids_before + counts[i] LOOP
                RETURN NEXT rank;
            END LOOP;
        ELSE
            RETURN QUERY SELECT ids_before + min(g.rank) FROM unnest(group_ids) WITH ORDINALITY AS g (id, rank)
                WHERE g.id IN (SELECT unnest(acked)) GROUP BY g.id;
        END IF;
        ids_before := ids_before + counts[i];
    END LOOP;
END $$;

-- As `ack`, for one claim. Returns whether it was valid.
CREATE OR REPLACE FUNCTION {schema}.ack_one(given_now bigint, queue_name text, job bigint, claim bigint, claimed_by text)
RETURNS boolean LANGUAGE plpgsql
SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    DELETE FROM {schema}.jobs j WHERE j.id = job AND {schema}.is_held(j, queue_name, claim, claimed_by, {schema}.clock(given_now))
        AND j.in_journal IS NOT TRUE AND j.serial_key IS NULL AND j.tenant IS NULL AND j.notes_end IS NOT TRUE
        AND {schema}.may_have_idempotency_key(j.options) IS NOT TRUE;
    IF NOT FOUND THEN
        PERFORM {schema}.ack(given_now, ARRAY[queue_name], ARRAY[job], ARRAY[claim], ARRAY[claimed_by]);
    END IF;
    RETURN FOUND;
END $$;
