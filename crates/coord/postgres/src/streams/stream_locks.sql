-- Keeps a transaction that holds streams from delaying the publishers of other streams (CT-06, CS-23).
--
-- An append locks the counters of its streams until the commit, which keeps offsets in commit order (CS-04). All that
-- follows only tells a caller whether it would wait long for a counter. Most callers commit at once. One that does not has
-- the mode `hold`. The others either wait for it before they lock any counter (`wait`), or leave its streams out (`skip`).
--
-- A transaction takes advisory locks for its first 64 streams: exclusive ones to hold them, and otherwise shared ones.
-- The server has room for only some thousand of them, so a transaction with more streams shares one advisory lock, the
-- flag, instead. While the flag is up, any counter may be held, and callers try their counters with a short timeout.

-- Takes an advisory lock on each stream, and returns 0 for it, or null if it is left out. Returns null, and locks nothing, if
-- the transaction would have too many.
CREATE OR REPLACE FUNCTION {schema}.lock_few_streams(mode text, stream_names text[]) RETURNS bigint[] LANGUAGE plpgsql
AS $$
DECLARE
    own_locks bigint[] := coalesce(nullif(current_setting('esker.locked_streams', true), ''), '{}');
    numbers bigint[];
    bases bigint[];
    ignored text;
BEGIN
    FOR i IN 1 .. cardinality(stream_names) LOOP
        numbers[i] := hashtextextended('{schema}' || E'\n' || stream_names[i], 0);
        IF numbers[i] <> ALL (own_locks) THEN
            own_locks := own_locks || numbers[i];
        END IF;
        IF cardinality(own_locks) > 64 THEN
            RETURN NULL;
        END IF;
    END LOOP;

    -- An assignment costs less than PERFORM.
    FOR i IN 1 .. cardinality(stream_names) LOOP
        bases[i] := 0;
        IF mode = 'hold' THEN
            ignored := pg_advisory_xact_lock(numbers[i]);
        ELSIF mode = 'wait' THEN
            ignored := pg_advisory_xact_lock_shared(numbers[i]);
        ELSIF NOT pg_try_advisory_xact_lock_shared(numbers[i]) THEN
            bases[i] := NULL;
        END IF;
    END LOOP;
    ignored := set_config('esker.locked_streams', own_locks::text, true);
    RETURN bases;
END $$;

CREATE OR REPLACE FUNCTION {schema}.stream_flag() RETURNS bigint LANGUAGE sql IMMUTABLE
AS $$ SELECT hashtextextended('{schema}.streams', 1) $$;

-- The advisory lock that a caller shares while it relies on the flag staying down.
CREATE OR REPLACE FUNCTION {schema}.stream_gate() RETURNS bigint LANGUAGE sql IMMUTABLE
AS $$ SELECT hashtextextended('{schema}.streams', 2) $$;

-- True if, until this transaction ends, no stream is held without its advisory lock. Only for callers that commit at once.
CREATE OR REPLACE FUNCTION {schema}.keep_stream_flag_down() RETURNS boolean LANGUAGE sql
AS $$ SELECT CASE WHEN pg_try_advisory_xact_lock_shared({schema}.stream_gate())
    THEN NOT {schema}.is_locked({schema}.stream_flag()) ELSE false END $$;

CREATE OR REPLACE FUNCTION {schema}.raise_stream_flag() RETURNS void LANGUAGE plpgsql
AS $$
BEGIN
    IF {schema}.remembered('esker.stream_flag') <> {schema}.stream_flag() THEN
        PERFORM pg_advisory_xact_lock_shared({schema}.stream_flag());
        PERFORM {schema}.wait_until_unlocked({schema}.stream_gate());
        PERFORM set_config('esker.stream_flag', {schema}.stream_flag()::text, true);
    END IF;
END $$;

-- Locks counters in the given order, and creates those that are missing.
CREATE OR REPLACE FUNCTION {schema}.lock_counters(stream_names text[]) RETURNS void LANGUAGE plpgsql
AS $$
BEGIN
    INSERT INTO {schema}.streams AS s (name, last_offset) SELECT unnest(stream_names), 0
        ON CONFLICT (name) DO UPDATE SET last_offset = s.last_offset WHERE false;
END $$;

-- Locks all of the counters or none. A timeout stands in for NOWAIT, as in `try_key_rows`.
CREATE OR REPLACE FUNCTION {schema}.try_counters(stream_names text[], timeout text) RETURNS boolean LANGUAGE plpgsql
SET lock_timeout = 0
AS $$
BEGIN
    PERFORM set_config('lock_timeout', timeout, true);
    PERFORM {schema}.lock_counters(stream_names);
    RETURN true;
EXCEPTION WHEN lock_not_available OR query_canceled THEN
    RETURN false;
END $$;

-- Waits until a counter is free, and does not keep it.
CREATE OR REPLACE FUNCTION {schema}.wait_for_counter(stream_name text) RETURNS void LANGUAGE plpgsql
AS $$
BEGIN
    PERFORM {schema}.lock_counters(ARRAY[stream_name]);
    RAISE SQLSTATE 'ESK01';
EXCEPTION WHEN SQLSTATE 'ESK01' THEN
    RETURN;
END $$;

-- Does what `mode` asks for before the counters are changed. Returns 0 for each stream, or null if it is left out.
CREATE OR REPLACE FUNCTION {schema}.lock_streams(mode text, stream_names text[]) RETURNS bigint[] LANGUAGE plpgsql
AS $$
DECLARE
    bases bigint[] := {schema}.lock_few_streams(mode, stream_names);
    are_few boolean := bases IS NOT NULL;
BEGIN
    IF NOT are_few THEN
        bases := array_fill(0::bigint, ARRAY[cardinality(stream_names)]);
        IF mode <> 'skip' THEN
            PERFORM {schema}.raise_stream_flag();
        END IF;
    END IF;

    IF mode = 'skip' THEN
        IF are_few AND {schema}.keep_stream_flag_down() THEN
            RETURN bases;
        END IF;
    -- A caller that waits for its only counter blocks no other.
    ELSIF cardinality(stream_names) = 1 OR (are_few AND NOT {schema}.is_locked({schema}.stream_flag())) THEN
        RETURN bases;
    END IF;

    IF {schema}.try_counters(
        ARRAY(SELECT s.name FROM unnest(stream_names, bases) AS s (name, base) WHERE s.base IS NOT NULL), '50ms'
    ) THEN
        RETURN bases;
    END IF;

    FOR i IN 1 .. cardinality(stream_names) LOOP
        CONTINUE WHEN bases[i] IS NULL;
        IF mode <> 'skip' THEN
            PERFORM {schema}.wait_for_counter(stream_names[i]);
        ELSIF NOT {schema}.try_counters(ARRAY[stream_names[i]], '2ms') THEN
            bases[i] := NULL;
        END IF;
    END LOOP;
    RETURN bases;
END $$;
