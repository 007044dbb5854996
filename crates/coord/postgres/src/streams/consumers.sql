-- Consumers: the save of a batch, their lag, and their deletion.

-- Moves a consumer forward, and raises an error unless it is at the old offset (CS-12).
CREATE OR REPLACE FUNCTION {schema}.advance_offset(stream text, consumer text, old_offset bigint, new_offset bigint)
RETURNS void LANGUAGE plpgsql VOLATILE
AS $$
DECLARE
    saved bigint;
BEGIN
    IF (new_offset > old_offset) IS NOT TRUE THEN
        RAISE EXCEPTION 'the new offset must be above the old one' USING ERRCODE = 'invalid_parameter_value';
    END IF;

    -- Reading the offset also locks the consumer. A plain `save_offset` does not wait for that lock, but for the row's.
    saved := {schema}.get_offset(stream, consumer);
    IF saved = old_offset THEN
        saved := coalesce((SELECT c.saved_offset FROM {schema}.consumers c WHERE c.stream = advance_offset.stream
            AND c.consumer = {schema}.consumer_key(advance_offset.consumer) FOR UPDATE), 0);
    END IF;
    IF saved <> old_offset THEN
        RAISE EXCEPTION 'the consumer "%" of the stream "%" has moved from offset % to %; roll the transaction back',
            consumer, stream, old_offset, saved USING ERRCODE = 'object_not_in_prerequisite_state';
    END IF;

    PERFORM {schema}.save_offset(stream, consumer, new_offset);
END $$;

-- The number of a stream's offsets after this one, without those that a jump has skipped (CX-12).
CREATE OR REPLACE FUNCTION {schema}.lag_after(stream_name text, after_offset bigint) RETURNS bigint
LANGUAGE plpgsql STABLE STRICT
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    RETURN coalesce((SELECT greatest(s.last_offset - greatest(after_offset, s.resumed_at), 0)
            + (SELECT count(*) FROM {schema}.stream_events e
                WHERE e.stream = stream_name AND e.event_offset > after_offset AND e.event_offset <= s.resumed_at)
        FROM {schema}.streams s WHERE s.name = stream_name), 0);
END $$;

-- Deletes a stream's events and consumers, and returns the number of events (CS-19).
CREATE OR REPLACE FUNCTION {schema}.delete_stream(stream_name text) RETURNS bigint LANGUAGE plpgsql VOLATILE
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    deleted bigint;
BEGIN
    -- The events go after the consumers, in a later snapshot. So no event remains that a deleted consumer has saved.
    DELETE FROM {schema}.consumers c WHERE c.stream = stream_name;
    DELETE FROM {schema}.consumer_failures f WHERE f.stream = stream_name;
    DELETE FROM {schema}.stream_events e WHERE e.stream = stream_name;
    GET DIAGNOSTICS deleted = ROW_COUNT;

    INSERT INTO {schema}.deleted_streams SELECT s.name FROM {schema}.streams s WHERE s.name = stream_name
        ON CONFLICT DO NOTHING;
    RETURN deleted;
END $$;
