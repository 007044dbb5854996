-- What the dashboard and `esker queue show` read (CI-04, CI-06).

-- `JobFacts` in Rust, for a live, dead or done job.
CREATE OR REPLACE FUNCTION {schema}.job_facts(given_now bigint, job bigint) RETURNS jsonb LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off
AS $$
BEGIN
    RETURN jsonb_strip_nulls(jsonb_build_object('now', {schema}.clock(given_now), 'progress', {schema}.job_progress(job),
            'parent', (SELECT jsonb_build_object('queue', p.queue, 'id', c.job_id, 'step', c.name)
                FROM {schema}.job_children c, {schema}.queue_of(c.job_id) AS p (queue) WHERE c.child_id = job AND p.queue IS NOT NULL))
        || coalesce(
            (SELECT jsonb_build_object('serial_limit', j.serial_limit, 'options', j.options::jsonb, 'in_journal', j.in_journal,
                    'sleeps_on', j.sleeps_on, 'crash', j.crash,
                    'serial_holders', CASE WHEN j.state = 'waiting' THEN (ARRAY(SELECT h.id FROM {schema}.jobs h
                            WHERE h.serial_key = j.serial_key AND {schema}.key_space(h.queue) = {schema}.key_space(j.queue)
                                AND h.serial_limit = j.serial_limit AND h.state < 'waiting' ORDER BY h.id + 0)
                        || ARRAY(SELECT h.id FROM {schema}.dead_jobs h WHERE h.holds_key AND h.serial_key = j.serial_key
                            AND {schema}.key_space(h.queue) = {schema}.key_space(j.queue) AND j.serial_limit = 1))[:10] END,
                    'tenant_holders', CASE WHEN j.state = 'tenant_waiting' THEN (ARRAY(SELECT h.id FROM {schema}.jobs h
                        WHERE h.tenant = j.tenant AND {schema}.key_space(h.queue) = {schema}.key_space(j.queue)
                            AND h.state < 'tenant_waiting' AND h.tenant_limit = j.tenant_limit ORDER BY h.id + 0))[:10] END)
                FROM {schema}.jobs j WHERE j.id = job),
            (SELECT jsonb_build_object('serial_limit', d.serial_limit, 'options', d.options::jsonb, 'in_journal', d.in_journal)
                FROM {schema}.dead_jobs d WHERE d.id = job),
            (SELECT jsonb_build_object('serial_limit', d.serial_limit, 'options', d.options::jsonb, 'done_at', d.done_at)
                FROM {schema}.done_jobs d WHERE d.id = job), '{}'));
END $$;

-- The ids and starts with which a list of jobs begins, from at most `most` entries of each index.
CREATE OR REPLACE FUNCTION {schema}.scan_jobs(now_s bigint, queue_name text, list text, most bigint) RETURNS TABLE (id bigint, run_at bigint)
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    below bigint := 9223372036854775807;
    level bigint;
    earliest bigint := CASE list WHEN 'ready' THEN -9223372036854775807 - 1 ELSE now_s + 1 END;
    latest bigint := CASE list WHEN 'ready' THEN now_s ELSE 9223372036854775807 END;
    found_jobs bigint;
BEGIN
    IF list = 'done' THEN
        RETURN QUERY SELECT d.id, d.done_at FROM {schema}.done_jobs d WHERE d.queue = queue_name ORDER BY d.done_at DESC, d.id DESC LIMIT most;
    ELSIF list = 'dead' THEN
        RETURN QUERY SELECT d.id, 0::bigint FROM {schema}.dead_jobs d WHERE d.queue >= queue_name AND d.queue <= queue_name ORDER BY d.queue, d.id LIMIT most;
    ELSIF list = 'running' THEN
        RETURN QUERY (SELECT j.id, 0::bigint FROM {schema}.jobs j WHERE j.queue = queue_name AND j.state = 'processing' ORDER BY j.claim_expires_at LIMIT most)
            UNION ALL (SELECT j.id, 0 FROM {schema}.jobs j WHERE j.queue = queue_name AND j.state = 'final_attempt' ORDER BY j.claim_expires_at LIMIT most)
            UNION ALL (SELECT j.id, 0 FROM {schema}.jobs j WHERE j.queue = queue_name AND j.state = 'expired_claim' ORDER BY j.id, j.queue LIMIT most)
            UNION ALL (SELECT j.id, 0 FROM {schema}.batch_claims b, {schema}.batch_jobs(b) j WHERE b.queue = queue_name LIMIT most);
    ELSE
        WHILE most > 0 LOOP
            SELECT j.priority INTO level FROM {schema}.jobs j
                WHERE j.queue = queue_name AND j.state IN ('pending', 'expired_claim') AND j.priority <= below ORDER BY j.priority DESC LIMIT 1;
            EXIT WHEN NOT FOUND;
            RETURN QUERY SELECT j.id, j.run_at FROM {schema}.jobs j WHERE j.queue = queue_name AND j.state IN ('pending', 'expired_claim')
                AND j.priority = level AND j.run_at BETWEEN earliest AND latest AND j.token IS NULL ORDER BY j.run_at LIMIT most;
            GET DIAGNOSTICS found_jobs = ROW_COUNT;
            most := most - found_jobs;
            EXIT WHEN level = -9223372036854775807 - 1;
            below := level - 1;
        END LOOP;
        RETURN QUERY SELECT w.* FROM unnest('{waiting,tenant_waiting}'::text[]) waiting_state, LATERAL (SELECT j.id, j.run_at FROM {schema}.jobs j
            WHERE j.queue = queue_name AND j.state = waiting_state AND {schema}.lacks_turn(j) AND j.run_at BETWEEN earliest AND latest
            ORDER BY j.run_at LIMIT most) w;
    END IF;
END $$;
