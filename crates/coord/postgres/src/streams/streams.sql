-- Streams: appends and reads.

-- Lets the offsets of a stream jump ahead if the server has failed over since they last grew (CX-12).
CREATE OR REPLACE FUNCTION {schema}.resume_stream(stream_name text) RETURNS boolean LANGUAGE plpgsql
AS $$
BEGIN
    UPDATE {schema}.streams s
        SET last_offset = {schema}.resumed(s.last_offset), resumed_at = {schema}.resumed(s.last_offset), timeline = {schema}.timeline()
        WHERE s.name = stream_name AND s.timeline <> {schema}.timeline();
    RETURN FOUND;
END $$;

-- Appends events. Returns for each stream the offset before its first new event. The streams must be sorted, so that
-- concurrent appends lock them in the same order. An event's age is the time since the call that published it, in
-- microseconds.
--
-- `stream_locks.sql` explains `mode`. The result is null for a stream that is left out.
CREATE OR REPLACE FUNCTION {schema}.publish(
    given_now bigint, mode text, stream_names text[], stream_counts bigint[],
    event_streams int[], event_ranks bigint[], event_ages bigint[], event_keys text[], event_payloads bytea[],
    event_jobs bigint[]
) RETURNS bigint[] LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    exact double precision := {schema}.exact_clock(given_now);
    bases bigint[];
    newest bigint;
    current_timeline int := {schema}.timeline();
BEGIN
    bases := {schema}.lock_streams(mode, stream_names);
    FOR i IN 1 .. cardinality(stream_names) LOOP
        CONTINUE WHEN bases[i] IS NULL;
        UPDATE {schema}.streams s SET last_offset = s.last_offset + stream_counts[i]
            WHERE s.name = stream_names[i] AND (s.timeline <> current_timeline) IS NOT TRUE RETURNING s.last_offset INTO newest;
        IF NOT FOUND THEN
            INSERT INTO {schema}.streams (name, last_offset) VALUES (stream_names[i], 0) ON CONFLICT (name) DO NOTHING;
            PERFORM {schema}.resume_stream(stream_names[i]);
            UPDATE {schema}.streams s SET last_offset = s.last_offset + stream_counts[i]
                WHERE s.name = stream_names[i] RETURNING s.last_offset INTO newest;
        END IF;
        bases[i] := newest - stream_counts[i];
    END LOOP;
    INSERT INTO {schema}.stream_events (stream, event_offset, created_at, key, payload, job_id)
        SELECT stream_names[e.stream], bases[e.stream] + e.rank,
            coalesce(given_now - e.age / 1000000, floor(exact - e.age / 1e6)::bigint), e.key, e.payload, e.job
        FROM unnest(event_streams, event_ranks, event_ages, event_keys, event_payloads, event_jobs)
            AS e (stream, rank, age, key, payload, job)
        WHERE bases[e.stream] IS NOT NULL;
    RETURN bases;
END $$;

-- Returns a stream's events after an offset, or after the saved offset of a consumer. The event with which the payloads have
-- `max_bytes` is the last.
CREATE OR REPLACE FUNCTION {schema}.read_events(
    stream_name text, after_offset bigint, consumer_key text, max_events bigint, max_bytes bigint
) RETURNS TABLE (event_offset bigint, created_at bigint, key text, payload bytea)
LANGUAGE plpgsql STABLE
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
#variable_conflict use_column
BEGIN
    IF consumer_key IS NOT NULL THEN
        after_offset := coalesce((SELECT c.saved_offset FROM {schema}.consumers c
            WHERE c.stream = stream_name AND c.consumer = consumer_key), 0);
    END IF;
    FOR event_offset, created_at, key, payload IN
        SELECT e.event_offset, e.created_at, e.key, e.payload FROM {schema}.stream_events e
            WHERE e.stream = stream_name AND e.event_offset > after_offset ORDER BY e.event_offset LIMIT max_events
    LOOP
        RETURN NEXT;
        max_bytes := max_bytes - octet_length(payload);
        EXIT WHEN max_bytes <= 0;
    END LOOP;
END $$;
