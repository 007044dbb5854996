-- Consumers: their locks, the save of a batch, their lag, and their deletion.

-- Keeps a consumer to this transaction until its end (CS-06). Like unique keys, only its first 64 consumers get advisory
-- locks (CS-25). `queues/key_locks.sql` explains how the others are locked.
CREATE OR REPLACE FUNCTION {schema}.lock_consumer(stream_name text, escaped_consumer text) RETURNS void
LANGUAGE plpgsql VOLATILE
AS $$
DECLARE
    number bigint := hashtextextended(btrim('{schema}', '"') || E'\n' || stream_name || E'\n' || escaped_consumer, 0);
    flag bigint := hashtextextended('{schema}.consumers', 1);
    own_locks bigint[] := coalesce(nullif(current_setting('esker.locked_consumers', true), ''), '{}');
    has_room boolean := cardinality(own_locks) < 64;
    has_lock boolean := false;
BEGIN
    IF number = ANY (own_locks) THEN
        RETURN;
    END IF;

    -- Such a transaction cannot take row locks. It cannot save an offset either.
    IF current_setting('transaction_read_only') = 'on' THEN
        PERFORM pg_advisory_xact_lock(number) WHERE has_room;
        has_lock := true;
    ELSIF has_room THEN
        has_lock := {schema}.lock_few_keys(ARRAY[number], flag, true);
    END IF;
    IF NOT has_lock THEN
        PERFORM {schema}.lock_many_keys(ARRAY[number], flag, true);
    END IF;

    IF has_room THEN
        PERFORM set_config('esker.locked_consumers', (own_locks || number)::text, true);
    END IF;
END $$;

-- Moves a consumer forward, and raises an error unless it is at the old offset (CS-12), and has the version if one is given (CS-28).
CREATE OR REPLACE FUNCTION {schema}.advance_offset(
    stream text, consumer text, old_offset bigint, new_offset bigint, version bigint DEFAULT NULL
) RETURNS void LANGUAGE plpgsql VOLATILE
AS $$
DECLARE
    saved bigint;
    stored_version bigint;
BEGIN
    IF new_offset IS NULL OR new_offset <= old_offset THEN
        RAISE EXCEPTION 'the new offset must be above the old one' USING ERRCODE = 'invalid_parameter_value';
    END IF;

    PERFORM {schema}.watch_client();

    -- Reading the offset also locks the consumer. A plain `save_offset` does not wait for that lock, but for the row's.
    saved := {schema}.get_offset(stream, consumer);
    -- Null stands for any offset below the new one.
    old_offset := coalesce(old_offset, least(saved, greatest(new_offset, 0) - 1));
    IF saved = old_offset THEN
        SELECT c.saved_offset, c.version INTO saved, stored_version FROM {schema}.consumers c
            WHERE c.stream = advance_offset.stream AND c.consumer = {schema}.consumer_key(advance_offset.consumer) FOR UPDATE;
        saved := coalesce(saved, 0);
    END IF;
    IF stored_version <> version THEN
        RAISE EXCEPTION 'the consumer "%" of the stream "%" has changed from version % to %; roll the transaction back',
            consumer, stream, version, stored_version USING ERRCODE = 'object_not_in_prerequisite_state';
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
