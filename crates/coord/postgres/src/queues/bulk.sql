-- Enqueueing many jobs in one call (CJ-25).

-- As `whole_seconds`, for the numbers of JSON, which keep all their digits.
CREATE OR REPLACE FUNCTION {schema}.exact_seconds(value numeric) RETURNS bigint LANGUAGE plpgsql IMMUTABLE STRICT
AS $$ BEGIN RETURN least(greatest(ceil(value), -9223372036854775808), 9223372036854775807); END $$;

-- Checks the options of a job in JSON, and adds the defaults. `extras` is the text of the column `options`.
-- The checks are guarded, because their calls cost more than all the rest.
CREATE OR REPLACE FUNCTION {schema}.checked_options(
    options jsonb, OUT priority bigint, OUT delay bigint, OUT run_at bigint, OUT expires_after bigint, OUT max_attempts bigint,
    OUT visibility_timeout_s bigint, OUT backoff_base_s bigint, OUT dead_letter_retention_s bigint, OUT unique_key text,
    OUT on_repeat text, OUT serial_key text, OUT serial_limit bigint, OUT trace_context text, OUT extras text
) LANGUAGE plpgsql STABLE
AS $$
DECLARE
    kinds constant jsonb := '{
        "whole": ["priority", "max_attempts", "serial_limit", "tenant_limit"],
        "number": ["delay", "run_at", "expires_after", "visibility_timeout_s", "backoff_base_s", "dead_letter_retention_s",
            "idempotency_ttl_s"],
        "string": ["unique_key", "on_repeat", "serial_key", "tenant", "idempotency_key", "trace_context"],
        "boolean": ["attempts_per_step"]}';
    wrong jsonb;
    tenant text := options ->> 'tenant';
    tenant_limit bigint;
    attempts_per_step boolean;
BEGIN
    IF jsonb_typeof(options) <> 'object' THEN
        RAISE EXCEPTION 'the options of a job must be a JSON object' USING ERRCODE = 'invalid_parameter_value';
    END IF;
    wrong := jsonb_path_query_first(options, 'strict $.keyvalue() ? (!(
        @.value.type() == "string" && @.key == $string[*]
        || @.value.type() == "number" && (@.key == $number[*] || @.key == $whole[*] && @.value.floor() == @.value
            && @.value >= -9223372036854775808 && @.value <= 9223372036854775807)
        || @.value.type() == "boolean" && @.key == $boolean[*]
        || @.value.type() == "null"))', kinds);
    IF wrong IS NOT NULL THEN
        RAISE EXCEPTION USING ERRCODE = 'invalid_parameter_value', MESSAGE = coalesce(
            (SELECT format('%s is invalid: it must be a JSON %s, not %s', wrong ->> 'key',
                replace(k.key, 'whole', 'number without a fraction'), wrong -> 'value')
                FROM jsonb_each(kinds) k WHERE k.value @> (wrong -> 'key')),
            format('a job has no option %s', wrong -> 'key'));
    END IF;
    priority := coalesce((options ->> 'priority')::numeric, 0);
    delay := {schema}.exact_seconds((options ->> 'delay')::numeric);
    run_at := {schema}.exact_seconds((options ->> 'run_at')::numeric);
    expires_after := {schema}.exact_seconds((options ->> 'expires_after')::numeric);
    max_attempts := coalesce((options ->> 'max_attempts')::numeric, 3);
    visibility_timeout_s := coalesce({schema}.exact_seconds((options ->> 'visibility_timeout_s')::numeric), 300);
    backoff_base_s := coalesce({schema}.exact_seconds((options ->> 'backoff_base_s')::numeric), 5);
    dead_letter_retention_s := {schema}.exact_seconds((options ->> 'dead_letter_retention_s')::numeric);
    tenant_limit := (options ->> 'tenant_limit')::numeric;
    attempts_per_step := options ->> 'attempts_per_step';
    unique_key := options ->> 'unique_key';
    on_repeat := coalesce(options ->> 'on_repeat', 'skip');
    serial_key := options ->> 'serial_key';
    serial_limit := coalesce((options ->> 'serial_limit')::numeric, 1);
    trace_context := options ->> 'trace_context';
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
    IF coalesce(unique_key, serial_key, tenant) IS NOT NULL THEN
        PERFORM {schema}.check_name(k.kind, k.key)
            FROM (VALUES ('tenant key', tenant), ('unique key', unique_key), ('serial key', serial_key)) AS k (kind, key) WHERE k.key IS NOT NULL;
    END IF;
    IF trace_context IS NOT NULL THEN
        PERFORM {schema}.check_name('trace context', trace_context);
    END IF;
    IF on_repeat NOT IN ('skip', 'skip_until_done', 'replace', 'postpone') THEN
        RAISE EXCEPTION 'on_repeat is invalid: it must be skip, skip_until_done, replace or postpone, not %', on_repeat
            USING ERRCODE = 'invalid_parameter_value';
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
