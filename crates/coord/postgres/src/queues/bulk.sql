-- Enqueueing many jobs in one call (CJ-25).

-- As `whole_seconds`, for the numbers of JSON, which keep all their digits. Unlike `least` and `greatest`, these two
-- functions keep a null, so the planner can inline the call.
CREATE OR REPLACE FUNCTION {schema}.exact_seconds(value numeric) RETURNS bigint LANGUAGE sql IMMUTABLE
AS $$ SELECT numeric_smaller(numeric_larger(ceil(value), -9223372036854775808), 9223372036854775807)::bigint $$;

-- As `whole_number`, for the numbers of JSON.
CREATE OR REPLACE FUNCTION {schema}.exact_number(option text, value numeric) RETURNS bigint LANGUAGE plpgsql IMMUTABLE STRICT
AS $$
BEGIN
    IF value = trunc(value) AND value BETWEEN -9223372036854775808 AND 9223372036854775807 THEN
        RETURN value;
    END IF;
    RAISE EXCEPTION '% is invalid: it must be a whole number, not %', option, value USING ERRCODE = 'invalid_parameter_value';
END $$;

-- The options that are not numbers.
CREATE OR REPLACE FUNCTION {schema}.other_options() RETURNS text[] LANGUAGE sql IMMUTABLE
AS $$ SELECT '{unique_key,on_repeat,serial_key,tenant,idempotency_key,trace_context,attempts_per_step}'::text[] $$;

-- Checks the options of a job in JSON. `extras` is the text of the column `options`.
-- The checks are guarded, because their calls cost more than all the rest.
CREATE OR REPLACE FUNCTION {schema}.checked_options(
    options jsonb, OUT priority bigint, OUT delay bigint, OUT run_at bigint, OUT expires_after bigint, OUT max_attempts bigint,
    OUT visibility_timeout_s bigint, OUT backoff_base_s bigint, OUT dead_letter_retention_s bigint, OUT unique_key text,
    OUT on_repeat text, OUT serial_key text, OUT serial_limit bigint, OUT trace_context text, OUT extras text
) LANGUAGE plpgsql STABLE
AS $$
DECLARE
    numbers jsonb := options;
    others jsonb;
    unknown jsonb;
    tenant text;
    tenant_limit bigint;
    attempts_per_step boolean;
BEGIN
    IF jsonb_typeof(options) <> 'object' THEN
        RAISE EXCEPTION 'the options of a job must be a JSON object' USING ERRCODE = 'invalid_parameter_value';
    END IF;
    others := options - '{priority,delay,run_at,expires_after,max_attempts,visibility_timeout_s,backoff_base_s,
        dead_letter_retention_s,serial_limit,tenant_limit,idempotency_ttl_s}'::text[];
    on_repeat := others ->> 'on_repeat';

    IF others <> '{}' THEN
        numbers := options - {schema}.other_options();
        unknown := jsonb_strip_nulls(others - {schema}.other_options());
        IF unknown <> '{}' THEN
            RAISE EXCEPTION 'a job has no option "%"', (SELECT min(k) FROM jsonb_object_keys(unknown) k)
                USING ERRCODE = 'invalid_parameter_value';
        ELSIF (others - 'attempts_per_step') @? 'strict $.* ? (@.type() != "string" && @ != null)' THEN
            RAISE EXCEPTION 'the keys, tenant, on_repeat and trace_context of a job must be JSON strings'
                USING ERRCODE = 'invalid_parameter_value';
        ELSIF jsonb_typeof(others -> 'attempts_per_step') NOT IN ('boolean', 'null') THEN
            RAISE EXCEPTION 'attempts_per_step must be true or false' USING ERRCODE = 'invalid_parameter_value';
        ELSIF on_repeat NOT IN ('skip', 'skip_until_done', 'replace', 'postpone') THEN
            RAISE EXCEPTION 'on_repeat is invalid: it must be skip, skip_until_done, replace or postpone, not %', on_repeat
                USING ERRCODE = 'invalid_parameter_value';
        END IF;
        unique_key := others ->> 'unique_key';
        serial_key := others ->> 'serial_key';
        tenant := others ->> 'tenant';
        trace_context := others ->> 'trace_context';
        attempts_per_step := others ->> 'attempts_per_step';
        IF coalesce(unique_key, serial_key, tenant, trace_context) IS NOT NULL THEN
            PERFORM CASE WHEN tenant IS NOT NULL THEN {schema}.check_name('tenant key', tenant) END,
                CASE WHEN unique_key IS NOT NULL THEN {schema}.check_name('unique key', unique_key) END,
                CASE WHEN serial_key IS NOT NULL THEN {schema}.check_name('serial key', serial_key) END,
                CASE WHEN trace_context IS NOT NULL THEN {schema}.check_name('trace context', trace_context) END;
        END IF;
    END IF;

    IF numbers @? 'strict $.* ? (@.type() != "number" && @ != null)' THEN
        RAISE EXCEPTION 'the times, limits and priority of a job must be JSON numbers' USING ERRCODE = 'invalid_parameter_value';
    END IF;
    priority := {schema}.exact_number('priority', (numbers ->> 'priority')::numeric);
    delay := {schema}.exact_seconds((numbers ->> 'delay')::numeric);
    run_at := {schema}.exact_seconds((numbers ->> 'run_at')::numeric);
    expires_after := {schema}.exact_seconds((numbers ->> 'expires_after')::numeric);
    max_attempts := {schema}.exact_number('max_attempts', (numbers ->> 'max_attempts')::numeric);
    visibility_timeout_s := {schema}.exact_seconds((numbers ->> 'visibility_timeout_s')::numeric);
    backoff_base_s := {schema}.exact_seconds((numbers ->> 'backoff_base_s')::numeric);
    dead_letter_retention_s := {schema}.exact_seconds((numbers ->> 'dead_letter_retention_s')::numeric);
    serial_limit := {schema}.exact_number('serial_limit', (numbers ->> 'serial_limit')::numeric);
    tenant_limit := {schema}.exact_number('tenant_limit', (numbers ->> 'tenant_limit')::numeric);
    IF delay IS NOT NULL AND run_at IS NOT NULL THEN
        RAISE EXCEPTION 'give delay or run_at, not both' USING ERRCODE = 'invalid_parameter_value';
    END IF;
    IF (tenant IS NULL) <> (tenant_limit IS NULL) THEN
        RAISE EXCEPTION 'tenant and tenant_limit must be given together' USING ERRCODE = 'invalid_parameter_value';
    END IF;
    IF least(max_attempts, visibility_timeout_s, backoff_base_s, dead_letter_retention_s, serial_limit, tenant_limit) <= 0 THEN
        PERFORM {schema}.check_positive('max_attempts', max_attempts), {schema}.check_positive('visibility_timeout_s', visibility_timeout_s),
            {schema}.check_positive('backoff_base_s', backoff_base_s), {schema}.check_positive('dead_letter_retention_s', dead_letter_retention_s),
            {schema}.check_positive('serial_limit', serial_limit), {schema}.check_positive('tenant_limit', tenant_limit);
    END IF;
    IF tenant IS NOT NULL OR attempts_per_step THEN
        extras := json_strip_nulls(json_build_object('tenant', tenant, 'tenant_limit', tenant_limit,
            'attempts_per_step', nullif(attempts_per_step, false)));
    END IF;
    IF coalesce(options -> 'idempotency_key', options -> 'idempotency_ttl_s') IS NOT NULL THEN
        extras := {schema}.with_idempotency_key(extras, options);
    END IF;
END $$;

-- Stores jobs and returns their ids in order. `options` is one object for all of them, or an array with one for each.
CREATE OR REPLACE FUNCTION {schema}.enqueue_jobs(queue text, payloads bytea[], options jsonb DEFAULT NULL, given_now bigint DEFAULT NULL)
RETURNS bigint[] LANGUAGE plpgsql VOLATILE SET jit = off
AS $$
DECLARE
    -- The number of jobs that each object of `options` is for.
    copies int := 1;
    ids bigint[];
BEGIN
    PERFORM {schema}.check_name('queue', regexp_replace(queue, '^__alkstore_outbox:', ''));
    -- The array may have any dimensions and bounds.
    payloads := ARRAY(SELECT unnest(payloads));
    PERFORM {schema}.check_payload(p) FROM unnest(payloads) p WHERE p IS NULL;
    IF jsonb_typeof(options) IS DISTINCT FROM 'array' THEN
        IF cardinality(payloads) > 1 AND coalesce(options ->> 'unique_key', options ->> 'idempotency_key') IS NOT NULL THEN
            RAISE EXCEPTION 'with one key for all jobs, only one would remain; give a list of options, with a key for each job'
                USING ERRCODE = 'invalid_parameter_value';
        END IF;
        options := jsonb_build_array(coalesce(options, '{}'));
        copies := cardinality(payloads);
    ELSIF jsonb_array_length(options) <> cardinality(payloads) THEN
        RAISE EXCEPTION 'a list of options must have one entry for each payload' USING ERRCODE = 'invalid_parameter_value';
    END IF;
    IF cardinality(payloads) = 0 THEN
        RETURN '{}';
    END IF;
    SELECT {schema}.enqueue_once(given_now, ARRAY[queue], array_agg(1), array_agg(o.delay), array_agg(o.run_at), array_agg(o.priority),
            array_agg(o.expires_after), array_agg(o.max_attempts), array_agg(o.visibility_timeout_s), array_agg(o.backoff_base_s),
            array_agg(o.dead_letter_retention_s), NULL, payloads,
            CASE WHEN count(o.unique_key) > 0 THEN array_agg(o.unique_key) END, array_agg(o.on_repeat),
            CASE WHEN count(o.serial_key) > 0 THEN array_agg(o.serial_key) END, array_agg(o.serial_limit),
            CASE WHEN count(o.trace_context) > 0 THEN array_agg(o.trace_context) END,
            CASE WHEN count(o.extras) > 0 THEN array_agg(o.extras) END)
        INTO ids
        FROM (SELECT c.*, generate_series(1, copies) FROM jsonb_array_elements(options) AS e, {schema}.checked_options(e.value) c) o;
    PERFORM {schema}.wake_own('queue:' || queue);
    RETURN ids;
END $$;

CREATE OR REPLACE FUNCTION {schema}.enqueue_jobs(queue text, payloads text[], options jsonb DEFAULT NULL, given_now bigint DEFAULT NULL)
RETURNS bigint[] LANGUAGE sql VOLATILE
AS $$ SELECT {schema}.enqueue_jobs(queue, ARRAY(SELECT convert_to(unnest(payloads), 'UTF8')), options, given_now) $$;
