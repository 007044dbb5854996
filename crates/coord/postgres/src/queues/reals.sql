-- Overloads that enqueue with floating-point or decimal numbers, such as Python's `total_seconds()` (CJ-04).
--
-- They must lose against the functions for integers whenever both fit, or calls would be ambiguous and
-- untyped parameters would change their type. So they take domains, which Postgres never prefers, and the
-- `text` of the other function's queue decides. A function without a text argument cannot be overloaded so.

-- Rounds a time or a duration up, and saturates (CX-05).
CREATE OR REPLACE FUNCTION {schema}.whole_seconds(value double precision) RETURNS bigint
LANGUAGE plpgsql IMMUTABLE STRICT
AS $$
BEGIN
    IF value = 'NaN' THEN
        RAISE EXCEPTION 'the times and durations of a job must be numbers, not NaN'
            USING ERRCODE = 'invalid_parameter_value';
    ELSIF value >= 2 ^ 63 THEN
        RETURN 9223372036854775807;
    END IF;
    RETURN ceil(greatest(value, -(2 ^ 63)));
END $$;

-- Raises an error for a fraction, and for a number so large that it may have lost digits.
CREATE OR REPLACE FUNCTION {schema}.whole_number(option text, value double precision) RETURNS bigint
LANGUAGE plpgsql IMMUTABLE STRICT
AS $$
BEGIN
    IF value <> trunc(value) OR abs(value) >= 2 ^ 53 THEN
        RAISE EXCEPTION '% is invalid: it must be a whole number, not %', option, value
            USING ERRCODE = 'invalid_parameter_value', HINT = 'From 2^53 on, pass all numbers as bigint.';
    END IF;
    RETURN value;
END $$;

DO $do$
DECLARE
    payload_type text;
BEGIN
    FOREACH payload_type IN ARRAY ARRAY['bytea', 'text', 'json', 'jsonb'] LOOP
        EXECUTE format($function$
            CREATE OR REPLACE FUNCTION {schema}.enqueue_job(
                queue {schema}.queue_name, payload %1$s, priority %2$s DEFAULT NULL, delay %2$s DEFAULT NULL,
                run_at %2$s DEFAULT NULL, expires_after %2$s DEFAULT NULL, max_attempts %2$s DEFAULT NULL,
                visibility_timeout_s %2$s DEFAULT NULL, backoff_base_s %2$s DEFAULT NULL,
                dead_letter_retention_s %2$s DEFAULT NULL, unique_key text DEFAULT NULL,
                on_repeat text DEFAULT NULL, serial_key text DEFAULT NULL, serial_limit %2$s DEFAULT NULL,
                given_now bigint DEFAULT NULL
            ) RETURNS bigint LANGUAGE sql VOLATILE
            AS $$ SELECT {schema}.enqueue_job(queue::text, payload,
                {schema}.whole_number('priority', priority), {schema}.whole_seconds(delay),
                {schema}.whole_seconds(run_at), {schema}.whole_seconds(expires_after),
                {schema}.whole_number('max_attempts', max_attempts),
                {schema}.whole_seconds(visibility_timeout_s), {schema}.whole_seconds(backoff_base_s),
                {schema}.whole_seconds(dead_letter_retention_s), unique_key, on_repeat, serial_key,
                {schema}.whole_number('serial_limit', serial_limit), given_now) $$
        $function$, payload_type, '{schema}.real_number');
    END LOOP;
END $do$;

CREATE OR REPLACE FUNCTION {schema}.enqueue_delivery(
    outbox {schema}.queue_name, payload text, delay {schema}.real_number, given_now bigint DEFAULT NULL
) RETURNS bigint LANGUAGE sql VOLATILE
AS $$ SELECT {schema}.enqueue_delivery(outbox::text, payload, {schema}.whole_seconds(delay), given_now) $$;
