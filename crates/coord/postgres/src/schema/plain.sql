-- The functions for plain SQL, which docs/reference/sql.md describes (CJ-04), and those behind them that joined transactions call (CJ-01).
-- All of them work within the caller's transaction and wake the listeners when it commits.

-- Whether a text is empty or has only white space.
CREATE OR REPLACE FUNCTION {schema}.is_blank(given text) RETURNS boolean LANGUAGE sql IMMUTABLE
AS $$ SELECT coalesce(given !~ '[^[:space:]\u0085\u00a0\u1680\u2000-\u200a\u2028\u2029\u202f\u205f\u3000]', true) $$;

-- Raises an error unless the name of a queue, an outbox, a stream or a channel is allowed (CX-06).
CREATE OR REPLACE FUNCTION {schema}.check_name(kind text, name text) RETURNS void LANGUAGE plpgsql STABLE
AS $$
DECLARE
    reason text := CASE
        WHEN {schema}.is_blank(name) THEN 'it must not be blank'
        WHEN octet_length(name) > 2048 AND kind LIKE '% key' THEN 'it must not be longer than 2048 bytes'
        WHEN octet_length(name) > 200 AND kind NOT LIKE '% key' THEN 'it must not be longer than 200 bytes'
        WHEN name ~ '[\u0001-\u001f\u007f-\u009f]' THEN 'it must not contain control characters'
        WHEN starts_with(name, '__alkstore_') THEN 'names must not begin with "__alkstore_"'
    END;
BEGIN
    IF reason IS NOT NULL THEN
        RAISE EXCEPTION 'the name "%" of a % is invalid: %', left(name, 200), kind, reason
            USING ERRCODE = 'invalid_parameter_value';
    END IF;
END $$;

-- Raises an error if an option is zero or negative (CX-05).
CREATE OR REPLACE FUNCTION {schema}.check_positive(option text, value bigint) RETURNS void LANGUAGE plpgsql STABLE
AS $$
BEGIN
    IF value <= 0 THEN
        RAISE EXCEPTION '% is invalid: it must be positive, not %', option, value USING ERRCODE = 'invalid_parameter_value';
    END IF;
END $$;

CREATE OR REPLACE FUNCTION {schema}.check_payload(payload bytea) RETURNS void LANGUAGE plpgsql STABLE
AS $$
BEGIN
    IF payload IS NULL THEN
        RAISE EXCEPTION 'the payload must not be NULL' USING ERRCODE = 'invalid_parameter_value';
    END IF;
END $$;

CREATE OR REPLACE FUNCTION {schema}.hashed_channel(name text) RETURNS text LANGUAGE sql STABLE
AS $$ SELECT 'esker_' || left(encode(sha256(convert_to(name, 'UTF8')), 'hex'), 32) $$;

-- Wakes the listeners of one of the store's own channels, such as `queue:mails`.
CREATE OR REPLACE FUNCTION {schema}.wake_own(name text) RETURNS void LANGUAGE sql VOLATILE
AS $$ SELECT pg_notify({schema}.hashed_channel(btrim('{schema}', '"') || E'\n__alkstore_' || name), '') $$;

-- Stores jobs of one queue, given as JSON with payloads in hexadecimal digits, and returns their ids in order.
CREATE OR REPLACE FUNCTION {schema}.enqueue_json(given_now bigint, queue_name text, jobs json, wakes boolean DEFAULT true)
RETURNS bigint[] LANGUAGE plpgsql VOLATILE
AS $$
DECLARE
    ids bigint[];
BEGIN
    SELECT {schema}.enqueue_once(given_now, ARRAY[queue_name], array_agg(1), array_agg(j.delay), array_agg(j.run_at),
            array_agg(j.priority), array_agg(j.expires_after), array_agg(j.max_attempts),
            array_agg(j.visibility_timeout_s), array_agg(j.backoff_base_s), array_agg(j.dead_letter_retention_s),
            array_agg(NULL::bigint), array_agg(decode(j.payload, 'hex')),
            CASE WHEN count(j.unique_key) > 0 THEN array_agg(j.unique_key) END, array_agg(j.on_repeat),
            CASE WHEN count(j.serial_key) > 0 THEN array_agg(j.serial_key) END, array_agg(j.serial_limit), array_agg(j.trace_context),
            CASE WHEN count(j.options) > 0 THEN array_agg(j.options) END)
        INTO ids
        FROM json_to_recordset(jobs) AS j (payload text, priority bigint, delay bigint, run_at bigint, expires_after bigint,
            max_attempts bigint, visibility_timeout_s bigint, backoff_base_s bigint, dead_letter_retention_s bigint,
            unique_key text, on_repeat text, serial_key text, serial_limit bigint, trace_context text, options text);
    PERFORM {schema}.wake_own('queue:' || queue_name) WHERE wakes;
    RETURN ids;
END $$;

-- Checks and stores a job, and returns its id. `options` is the text of that column.
CREATE OR REPLACE FUNCTION {schema}.add_job(
    queue text, payload bytea, priority bigint, delay bigint, run_at bigint, expires_after bigint, max_attempts bigint,
    visibility_timeout_s bigint, backoff_base_s bigint, dead_letter_retention_s bigint, unique_key text, on_repeat text, serial_key text,
    serial_limit bigint, given_now bigint, options text
) RETURNS bigint LANGUAGE plpgsql VOLATILE
AS $$
DECLARE
    ids bigint[];
BEGIN
    -- Outboxes are queues with a reserved name.
    PERFORM {schema}.check_name('queue', regexp_replace(queue, '^__alkstore_outbox:', '')),
        {schema}.check_payload(payload), {schema}.check_positive('max_attempts', max_attempts),
        {schema}.check_positive('visibility_timeout_s', visibility_timeout_s),
        {schema}.check_positive('backoff_base_s', backoff_base_s),
        {schema}.check_positive('dead_letter_retention_s', dead_letter_retention_s),
        {schema}.check_positive('serial_limit', serial_limit),
        {schema}.check_name('unique key', coalesce(unique_key, 'none')),
        {schema}.check_name('serial key', coalesce(serial_key, 'none'));
    IF delay IS NOT NULL AND run_at IS NOT NULL THEN
        RAISE EXCEPTION 'give delay or run_at, not both' USING ERRCODE = 'invalid_parameter_value';
    END IF;
    IF on_repeat NOT IN ('skip', 'skip_until_done', 'replace', 'postpone') THEN
        RAISE EXCEPTION 'on_repeat is invalid: it must be skip, skip_until_done, replace or postpone, not %', on_repeat
            USING ERRCODE = 'invalid_parameter_value';
    END IF;
    ids := {schema}.enqueue(given_now, ARRAY[queue], ARRAY[1], ARRAY[delay], ARRAY[run_at], ARRAY[priority],
        ARRAY[expires_after], ARRAY[max_attempts], ARRAY[visibility_timeout_s],
        ARRAY[backoff_base_s], ARRAY[dead_letter_retention_s], ARRAY[NULL::bigint], ARRAY[payload],
        CASE WHEN unique_key IS NOT NULL THEN ARRAY[unique_key] END, ARRAY[on_repeat],
        CASE WHEN serial_key IS NOT NULL THEN ARRAY[serial_key] END, ARRAY[serial_limit], NULL,
        CASE WHEN options IS NOT NULL THEN ARRAY[options] END);
    PERFORM {schema}.wake_own('queue:' || queue);
    RETURN ids[1];
END $$;

-- Stores a job whose options are the members of a JSON object. Unlike the arguments of `enqueue_job`, they can grow.
CREATE OR REPLACE FUNCTION {schema}.enqueue_job_with(queue text, payload bytea, options jsonb, given_now bigint DEFAULT NULL)
RETURNS bigint LANGUAGE plpgsql VOLATILE
AS $$
DECLARE
    o record := {schema}.checked_options(options);
    ids bigint[];
BEGIN
    PERFORM {schema}.check_name('queue', regexp_replace(queue, '^__alkstore_outbox:', '')), {schema}.check_payload(payload);
    ids := {schema}.enqueue_once(given_now, ARRAY[queue], ARRAY[1], ARRAY[o.delay], ARRAY[o.run_at], ARRAY[o.priority],
        ARRAY[o.expires_after], ARRAY[o.max_attempts], ARRAY[o.visibility_timeout_s], ARRAY[o.backoff_base_s],
        ARRAY[o.dead_letter_retention_s], NULL, ARRAY[payload],
        CASE WHEN o.unique_key IS NOT NULL THEN ARRAY[o.unique_key] END, ARRAY[o.on_repeat],
        CASE WHEN o.serial_key IS NOT NULL THEN ARRAY[o.serial_key] END, ARRAY[o.serial_limit], ARRAY[o.trace_context],
        CASE WHEN o.extras IS NOT NULL THEN ARRAY[o.extras] END);
    PERFORM {schema}.wake_own('queue:' || queue);
    RETURN ids[1];
END $$;

CREATE OR REPLACE FUNCTION {schema}.enqueue_job_with(queue text, payload text, options jsonb, given_now bigint DEFAULT NULL)
RETURNS bigint LANGUAGE sql VOLATILE
AS $$ SELECT {schema}.enqueue_job_with(queue, convert_to(payload, 'UTF8'), options, given_now) $$;

CREATE OR REPLACE FUNCTION {schema}.enqueue_job_with(queue text, payload jsonb, options jsonb, given_now bigint DEFAULT NULL)
RETURNS bigint LANGUAGE sql VOLATILE AS $$ SELECT {schema}.enqueue_job_with(queue, payload::text, options, given_now) $$;
CREATE OR REPLACE FUNCTION {schema}.enqueue_job_with(queue text, payload json, options jsonb, given_now bigint DEFAULT NULL)
RETURNS bigint LANGUAGE sql VOLATILE AS $$ SELECT {schema}.enqueue_job_with(queue, payload::text, options, given_now) $$;

-- Stores a job and returns its id. Times and durations are in seconds.
CREATE OR REPLACE FUNCTION {schema}.enqueue_job(
    queue text, payload bytea, priority bigint DEFAULT NULL, delay bigint DEFAULT NULL, run_at bigint DEFAULT NULL,
    expires_after bigint DEFAULT NULL, max_attempts bigint DEFAULT NULL, visibility_timeout_s bigint DEFAULT NULL,
    backoff_base_s bigint DEFAULT NULL, dead_letter_retention_s bigint DEFAULT NULL, unique_key text DEFAULT NULL,
    on_repeat text DEFAULT NULL, serial_key text DEFAULT NULL, serial_limit bigint DEFAULT NULL, given_now bigint DEFAULT NULL
) RETURNS bigint LANGUAGE sql VOLATILE
AS $$ SELECT {schema}.add_job(queue, payload, priority, delay, run_at, expires_after, max_attempts, visibility_timeout_s,
    backoff_base_s, dead_letter_retention_s, unique_key, on_repeat, serial_key, serial_limit, given_now, NULL) $$;

CREATE OR REPLACE FUNCTION {schema}.enqueue_job(
    queue text, payload text, priority bigint DEFAULT NULL, delay bigint DEFAULT NULL, run_at bigint DEFAULT NULL,
    expires_after bigint DEFAULT NULL, max_attempts bigint DEFAULT NULL, visibility_timeout_s bigint DEFAULT NULL,
    backoff_base_s bigint DEFAULT NULL, dead_letter_retention_s bigint DEFAULT NULL, unique_key text DEFAULT NULL,
    on_repeat text DEFAULT NULL, serial_key text DEFAULT NULL, serial_limit bigint DEFAULT NULL, given_now bigint DEFAULT NULL
) RETURNS bigint LANGUAGE sql VOLATILE
AS $$ SELECT {schema}.enqueue_job(queue, convert_to(payload, 'UTF8'), priority, delay, run_at, expires_after, max_attempts,
    visibility_timeout_s, backoff_base_s, dead_letter_retention_s, unique_key, on_repeat, serial_key, serial_limit, given_now) $$;

CREATE OR REPLACE FUNCTION {schema}.enqueue_job(
    queue text, payload jsonb, priority bigint DEFAULT NULL, delay bigint DEFAULT NULL, run_at bigint DEFAULT NULL,
    expires_after bigint DEFAULT NULL, max_attempts bigint DEFAULT NULL, visibility_timeout_s bigint DEFAULT NULL,
    backoff_base_s bigint DEFAULT NULL, dead_letter_retention_s bigint DEFAULT NULL, unique_key text DEFAULT NULL,
    on_repeat text DEFAULT NULL, serial_key text DEFAULT NULL, serial_limit bigint DEFAULT NULL, given_now bigint DEFAULT NULL
) RETURNS bigint LANGUAGE sql VOLATILE
AS $$ SELECT {schema}.enqueue_job(queue, payload::text, priority, delay, run_at, expires_after, max_attempts,
    visibility_timeout_s, backoff_base_s, dead_letter_retention_s, unique_key, on_repeat, serial_key, serial_limit, given_now) $$;

CREATE OR REPLACE FUNCTION {schema}.enqueue_job(
    queue text, payload json, priority bigint DEFAULT NULL, delay bigint DEFAULT NULL, run_at bigint DEFAULT NULL,
    expires_after bigint DEFAULT NULL, max_attempts bigint DEFAULT NULL, visibility_timeout_s bigint DEFAULT NULL,
    backoff_base_s bigint DEFAULT NULL, dead_letter_retention_s bigint DEFAULT NULL, unique_key text DEFAULT NULL,
    on_repeat text DEFAULT NULL, serial_key text DEFAULT NULL, serial_limit bigint DEFAULT NULL, given_now bigint DEFAULT NULL
) RETURNS bigint LANGUAGE sql VOLATILE
AS $$ SELECT {schema}.enqueue_job(queue, payload::text, priority, delay, run_at, expires_after, max_attempts,
    visibility_timeout_s, backoff_base_s, dead_letter_retention_s, unique_key, on_repeat, serial_key, serial_limit, given_now) $$;

-- Stores a delivery of an outbox and returns its id.
CREATE OR REPLACE FUNCTION {schema}.enqueue_delivery(
    outbox text, payload text, delay bigint DEFAULT NULL, given_now bigint DEFAULT NULL
) RETURNS bigint LANGUAGE sql VOLATILE
AS $$ SELECT {schema}.enqueue_job('__alkstore_outbox:' || outbox, payload, delay => delay, given_now => given_now) $$;

-- Ends a claimed job with the transaction, or raises an error if the claim is not valid (CJ-11).
CREATE OR REPLACE FUNCTION {schema}.ack_job(id bigint, token bigint, given_now bigint DEFAULT NULL) RETURNS void
LANGUAGE plpgsql VOLATILE
AS $$
BEGIN
    PERFORM {schema}.watch_acknowledger(ARRAY[id]);
    IF (SELECT {schema}.ack_one(given_now, j.queue, j.id, ack_job.token, j.worker) FROM {schema}.live_job(ack_job.id) j)
        IS NOT TRUE
    THEN
        RAISE EXCEPTION 'the job % was not acknowledged: it has no valid claim with this token; roll the transaction back', id
            USING ERRCODE = 'object_not_in_prerequisite_state';
    END IF;
END $$;

-- Appends the events that this transaction has left for its commit: those of one stream, or all. Returns whether there were
-- any. `mode` is as for `publish`.
CREATE OR REPLACE FUNCTION {schema}.append_late(mode text, only_stream text) RETURNS boolean
LANGUAGE plpgsql VOLATILE
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    -- The transaction's last call took the events of one stream up to an id. Their index entries stay until it ends.
    last_taken text[] := nullif(current_setting('esker.late_taken', true), '');
    late_rows tid[];
    last_id bigint;
    newest bigint;
    names text[];
    counts bigint[];
    numbers int[];
    ranks bigint[];
    ages bigint[];
    keys text[];
    payloads bytea[];
    jobs bigint[];
BEGIN
    IF only_stream IS NULL THEN
        late_rows := ARRAY(SELECT l.ctid FROM {schema}.late_events l WHERE l.transaction_id = pg_current_xact_id());
    ELSE
        last_id := CASE WHEN last_taken[1:2] = ARRAY['{schema}', only_stream] THEN last_taken[3]::bigint ELSE 0 END;
        late_rows := ARRAY(SELECT l.ctid FROM {schema}.late_events l
            WHERE l.transaction_id = pg_current_xact_id() AND l.stream = only_stream AND l.id > last_id);
    END IF;
    IF cardinality(late_rows) = 0 THEN
        RETURN false;
    END IF;
    WITH taken AS (DELETE FROM {schema}.late_events l WHERE l.ctid = ANY (late_rows) RETURNING l.*),
        -- A join would take quadratic time, because the plan expects few rows.
        ranked AS (SELECT t.*, dense_rank() OVER (ORDER BY t.stream) AS number,
                row_number() OVER (PARTITION BY t.stream ORDER BY t.id) AS rank, max(t.created_at) OVER () - t.created_at AS age
            FROM taken t),
        streams AS (SELECT r.stream, r.number, count(*) AS events FROM ranked r GROUP BY r.stream, r.number)
        SELECT (SELECT array_agg(s.stream ORDER BY s.number) FROM streams s),
                (SELECT array_agg(s.events ORDER BY s.number) FROM streams s),
                max(r.created_at), array_agg(r.number::int ORDER BY r.id), array_agg(r.rank ORDER BY r.id),
                array_agg(r.age * 1000000 ORDER BY r.id), array_agg(r.key ORDER BY r.id), array_agg(r.payload ORDER BY r.id),
                array_agg(r.job_id ORDER BY r.id), max(r.id)
            INTO names, counts, newest, numbers, ranks, ages, keys, payloads, jobs, last_id
            FROM ranked r;
    PERFORM set_config('esker.late_taken', ARRAY['{schema}', only_stream, last_id::text]::text, true);
    PERFORM {schema}.publish(newest, mode, names, counts, numbers, ranks, ages, keys, payloads, jobs);
    RETURN true;
END $$;

-- Publishes events of one stream and returns their offsets. The stream's other publishers wait for the end of the transaction.
CREATE OR REPLACE FUNCTION {schema}.publish_events(given_now bigint, stream_name text, keys text[], payloads bytea[])
RETURNS bigint[] LANGUAGE plpgsql VOLATILE
AS $$
DECLARE
    number_of bigint := cardinality(payloads);
    bases bigint[];
BEGIN
    PERFORM {schema}.append_late('hold', stream_name);
    bases := {schema}.publish(given_now, 'hold', ARRAY[stream_name], ARRAY[number_of],
        array_fill(1, ARRAY[number_of::int]), ARRAY(SELECT generate_series(1, number_of)),
        array_fill(0::bigint, ARRAY[number_of::int]), keys, payloads, NULL);
    PERFORM {schema}.wake_own('stream:' || stream_name);
    RETURN ARRAY(SELECT generate_series(bases[1] + 1, bases[1] + number_of));
END $$;

-- Publishes events whose offsets the commit assigns, so that nobody waits for the transaction.
CREATE OR REPLACE FUNCTION {schema}.publish_events_at_commit(
    given_now bigint, stream_name text, keys text[], payloads bytea[]
) RETURNS void LANGUAGE plpgsql VOLATILE
AS $$
BEGIN
    INSERT INTO {schema}.late_events (stream, created_at, key, payload)
        SELECT stream_name, {schema}.clock(given_now), e.key, e.payload FROM unnest(keys, payloads) AS e (key, payload);
    PERFORM {schema}.wake_own('stream:' || stream_name);
END $$;

CREATE OR REPLACE FUNCTION {schema}.append_at_commit() RETURNS trigger LANGUAGE plpgsql VOLATILE
SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off
AS $$
BEGIN
    -- The first event of the transaction appends all of them. `wait` is short, as for publishers that commit at once.
    PERFORM {schema}.append_late('wait', NULL) FROM {schema}.late_events l WHERE l.ctid = NEW.ctid;
    RETURN NULL;
END $$;
DO $$
BEGIN
    IF {schema}.lacks_trigger('{schema}.late_events', 'late_events_append') THEN
        CREATE CONSTRAINT TRIGGER late_events_append AFTER INSERT ON {schema}.late_events
            DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION {schema}.append_at_commit();
        ALTER TABLE {schema}.late_events ENABLE ALWAYS TRIGGER late_events_append;
    END IF;
END $$;

CREATE OR REPLACE FUNCTION {schema}.check_key(key text) RETURNS void LANGUAGE plpgsql STABLE
AS $$
BEGIN
    IF key = '' OR octet_length(key) > 2048 THEN
        RAISE EXCEPTION 'the key of an event must not be empty, nor longer than 2048 bytes' USING ERRCODE = 'invalid_parameter_value';
    END IF;
END $$;

-- Publishes an event and returns its offset. The stream's other publishers wait for the end of the transaction.
CREATE OR REPLACE FUNCTION {schema}.publish_event(
    stream text, payload bytea, key text DEFAULT NULL, given_now bigint DEFAULT NULL
) RETURNS bigint LANGUAGE plpgsql VOLATILE
AS $$
BEGIN
    PERFORM {schema}.check_name('stream', stream), {schema}.check_key(key), {schema}.check_payload(payload);
    RETURN ({schema}.publish_events(given_now, stream, ARRAY[{schema}.escaped(key)], ARRAY[payload]))[1];
END $$;

CREATE OR REPLACE FUNCTION {schema}.publish_event(
    stream text, payload text, key text DEFAULT NULL, given_now bigint DEFAULT NULL
) RETURNS bigint LANGUAGE sql VOLATILE
AS $$ SELECT {schema}.publish_event(stream, convert_to(payload, 'UTF8'), key, given_now) $$;

-- Publishes an event whose offset the commit assigns, so that nobody waits for the transaction.
CREATE OR REPLACE FUNCTION {schema}.publish_event_at_commit(
    stream text, payload bytea, key text DEFAULT NULL, given_now bigint DEFAULT NULL
) RETURNS void LANGUAGE plpgsql VOLATILE
AS $$
BEGIN
    PERFORM {schema}.check_name('stream', stream), {schema}.check_key(key), {schema}.check_payload(payload);
    PERFORM {schema}.publish_events_at_commit(given_now, stream, ARRAY[{schema}.escaped(key)], ARRAY[payload]);
END $$;

CREATE OR REPLACE FUNCTION {schema}.publish_event_at_commit(
    stream text, payload text, key text DEFAULT NULL, given_now bigint DEFAULT NULL
) RETURNS void LANGUAGE sql VOLATILE
AS $$ SELECT {schema}.publish_event_at_commit(stream, convert_to(payload, 'UTF8'), key, given_now) $$;

-- Wakes the listeners of a channel (CW-01). Other programs that LISTEN receive the payload (CW-04).
CREATE OR REPLACE FUNCTION {schema}.notify_listeners(channel text, payload text DEFAULT '') RETURNS void
LANGUAGE plpgsql VOLATILE
AS $$
DECLARE
    is_plain boolean := octet_length(channel) <= 63 AND channel !~* '^esker_[0-9a-f]{32}$'
        AND (getdatabaseencoding() = 'UTF8' OR channel !~ '[^\u0001-\u007f]');
BEGIN
    PERFORM {schema}.check_name('channel', channel);
    PERFORM pg_notify(CASE WHEN is_plain THEN channel ELSE {schema}.hashed_channel(channel) END, payload);
END $$;

-- Free text as the tables have it. The letter U+0001 stands for itself and for NUL, which Postgres does not store.
CREATE OR REPLACE FUNCTION {schema}.escaped(given text) RETURNS text LANGUAGE sql IMMUTABLE
AS $$ SELECT replace(given, chr(1), chr(1) || '1') $$;

-- The key of a consumer in the tables: its name, or a digest of a long one.
CREATE OR REPLACE FUNCTION {schema}.consumer_key(consumer text) RETURNS text LANGUAGE sql STABLE
AS $$ SELECT CASE WHEN octet_length({schema}.escaped(consumer)) <= 512 THEN {schema}.escaped(consumer)
    ELSE chr(1) || '#' || encode(sha256(convert_to(consumer, 'UTF8')), 'hex') END $$;

-- Saves a consumer's offset if the one that was saved before is within the bounds. Returns the newest offset of the stream,
-- and the consumer's. An offset beyond the newest is not saved.
CREATE OR REPLACE FUNCTION {schema}.save_consumer(
    stream_name text, consumer_key text, consumer_long_name text, new_offset bigint, lowest bigint, highest bigint
) RETURNS TABLE (newest bigint, saved bigint) LANGUAGE plpgsql VOLATILE
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    newest := coalesce((SELECT s.last_offset FROM {schema}.streams s WHERE s.name = stream_name), 0);
    -- It may be the offset of an event that the transaction has left for its commit, or that was lost in a fail-over.
    IF new_offset > newest AND ({schema}.append_late('hold', stream_name) OR {schema}.resume_stream(stream_name)) THEN
        newest := (SELECT s.last_offset FROM {schema}.streams s WHERE s.name = stream_name);
    END IF;
    IF new_offset <= newest THEN
        INSERT INTO {schema}.consumers AS c (stream, consumer, long_name, saved_offset)
            VALUES (stream_name, consumer_key, consumer_long_name, greatest(new_offset, 0))
            ON CONFLICT (stream, consumer) DO UPDATE SET saved_offset = excluded.saved_offset
                WHERE c.saved_offset BETWEEN lowest AND highest
            RETURNING c.saved_offset INTO saved;
        IF NOT FOUND THEN
            saved := (SELECT c.saved_offset FROM {schema}.consumers c
                WHERE c.stream = stream_name AND c.consumer = consumer_key);
        END IF;
    END IF;
    RETURN NEXT;
END $$;

-- Saves a consumer's offset, unless a higher one is saved already, and returns the one that is saved now (CS-06).
CREATE OR REPLACE FUNCTION {schema}.save_offset(stream text, consumer text, new_offset bigint) RETURNS bigint
LANGUAGE plpgsql VOLATILE
AS $$
DECLARE
    answer record;
BEGIN
    PERFORM {schema}.check_name('stream', stream), {schema}.check_consumer(consumer);
    SELECT * INTO answer FROM {schema}.save_consumer(stream, {schema}.consumer_key(consumer),
        CASE WHEN octet_length({schema}.escaped(consumer)) > 512 THEN {schema}.escaped(consumer) END, new_offset, 0,
        greatest(new_offset, 1) - 1);
    IF new_offset > answer.newest THEN
        RAISE EXCEPTION 'the offset % is beyond the newest one of the stream "%", which is %', new_offset, stream, answer.newest
            USING ERRCODE = 'invalid_parameter_value';
    END IF;
    RETURN answer.saved;
END $$;

CREATE OR REPLACE FUNCTION {schema}.check_consumer(consumer text) RETURNS void LANGUAGE plpgsql STABLE
AS $$
BEGIN
    IF {schema}.is_blank(consumer) THEN
        RAISE EXCEPTION 'the name of a consumer must not be blank' USING ERRCODE = 'invalid_parameter_value';
    ELSIF octet_length(consumer) > 65536 THEN
        RAISE EXCEPTION 'the name of a consumer must not be longer than 65536 bytes' USING ERRCODE = 'invalid_parameter_value';
    END IF;
END $$;

-- Returns a consumer's saved offset, or 0, and keeps the consumer to this transaction.
CREATE OR REPLACE FUNCTION {schema}.lock_offset(stream_name text, escaped_consumer text, consumer_key text) RETURNS bigint
LANGUAGE plpgsql VOLATILE
AS $$
BEGIN
    PERFORM {schema}.lock_consumer(stream_name, escaped_consumer);
    RETURN coalesce((SELECT c.saved_offset FROM {schema}.consumers c
        WHERE c.stream = stream_name AND c.consumer = consumer_key), 0);
END $$;

CREATE OR REPLACE FUNCTION {schema}.get_offset(stream text, consumer text) RETURNS bigint LANGUAGE plpgsql VOLATILE
AS $$
BEGIN
    PERFORM {schema}.check_name('stream', stream), {schema}.check_consumer(consumer);
    RETURN {schema}.lock_offset(stream, {schema}.escaped(consumer), {schema}.consumer_key(consumer));
END $$;

-- Returns a stream's events after an offset with those of this transaction. If there is a consumer, they are those after its
-- offset, and the transaction keeps the consumer to itself.
CREATE OR REPLACE FUNCTION {schema}.read_own(
    stream_name text, after_offset bigint, escaped_consumer text, consumer_key text, max_events bigint, max_bytes bigint
) RETURNS TABLE (event_offset bigint, created_at bigint, key text, payload bytea) LANGUAGE plpgsql VOLATILE
AS $$
BEGIN
    IF escaped_consumer IS NOT NULL THEN
        PERFORM {schema}.lock_consumer(stream_name, escaped_consumer);
    END IF;
    PERFORM {schema}.append_late('hold', stream_name);
    RETURN QUERY SELECT * FROM {schema}.read_events(stream_name, after_offset, consumer_key, max_events, max_bytes);
END $$;

-- Returns the events after a consumer's saved offset, and keeps the consumer to this transaction. Save the offset of the last
-- event before the commit.
CREATE OR REPLACE FUNCTION {schema}.read_from_consumer(stream text, consumer text, max_events bigint DEFAULT 100)
RETURNS TABLE (event_offset bigint, created_at bigint, key text, payload bytea) LANGUAGE plpgsql VOLATILE
AS $$
BEGIN
    PERFORM {schema}.check_name('stream', stream), {schema}.check_consumer(consumer);
    RETURN QUERY SELECT * FROM {schema}.read_own(stream, 0, {schema}.escaped(consumer), {schema}.consumer_key(consumer),
        max_events, 4194304);
END $$;

-- The state of a job and its result (CJ-24).
CREATE OR REPLACE FUNCTION {schema}.job_status(id bigint)
RETURNS TABLE (queue text, state text, payload bytea, attempts bigint, created_at bigint, ended_at bigint, last_error text, result text)
LANGUAGE sql STABLE
AS $$
    SELECT j.queue, CASE WHEN j.token IS NOT NULL THEN 'running' ELSE 'pending' END, j.payload,
        j.attempts, j.created_at, NULL::bigint, j.last_error, NULL::text FROM {schema}.jobs j WHERE j.id = job_status.id
    UNION ALL SELECT d.queue, 'dead', d.payload, d.attempts, d.created_at, d.died_at, d.last_error, NULL
        FROM {schema}.dead_jobs d WHERE d.id = job_status.id
    UNION ALL SELECT d.queue, 'done', d.payload, d.attempts, d.created_at, d.done_at, d.last_error,
        (SELECT convert_from(s.value, 'UTF8') FROM {schema}.job_steps s WHERE s.job_id = d.id AND s.name = '(result)')
        FROM {schema}.done_jobs d WHERE d.id = job_status.id
$$;

-- The latest report of a job as JSON, or null (CJ-26).
CREATE OR REPLACE FUNCTION {schema}.job_progress(id bigint) RETURNS text LANGUAGE sql STABLE
AS $$ SELECT r.progress FROM {schema}.job_reports r WHERE r.job_id = id AND {schema}.queue_of(id) IS NOT NULL $$;
