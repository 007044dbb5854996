-- Enqueueing many jobs in one call (CJ-25).

-- Checks the options of a job in JSON, and adds the defaults. `extras` is the text of the column `options`.
-- The checks are guarded, because their calls cost more than all the rest.
CREATE OR REPLACE FUNCTION {schema}.checked_options(
    options jsonb, OUT priority bigint, OUT delay bigint, OUT run_at bigint, OUT expires_after bigint, OUT max_attempts bigint,
    OUT visibility_timeout_s bigint, OUT backoff_base_s bigint, OUT dead_letter_retention_s bigint, OUT unique_key text,
    OUT on_repeat text, OUT serial_key text, OUT serial_limit bigint, OUT trace_context text, OUT extras text
) LANGUAGE plpgsql STABLE
AS $$
DECLARE
    unknown jsonb;
    tenant text := options ->> 'tenant';
    tenant_limit bigint := options ->> 'tenant_limit';
    attempts_per_step boolean := options ->> 'attempts_per_step';
BEGIN
    IF jsonb_typeof(options) <> 'object' THEN
        RAISE EXCEPTION 'the options of a job must be a JSON object' USING ERRCODE = 'invalid_parameter_value';
    END IF;
    unknown := jsonb_strip_nulls(options - '{priority,delay,run_at,expires_after,max_attempts,visibility_timeout_s,backoff_base_s,
        dead_letter_retention_s,unique_key,on_repeat,serial_key,serial_limit,tenant,tenant_limit,attempts_per_step,
        trace_context,idempotency_key,idempotency_ttl_s}'::text[]);
    IF unknown <> '{}' THEN
        RAISE EXCEPTION 'a job has no option "%"', (SELECT min(k) FROM jsonb_object_keys(unknown) k) USING ERRCODE = 'invalid_parameter_value';
    END IF;
    priority := coalesce((options ->> 'priority')::bigint, 0);
    delay := {schema}.whole_seconds((options ->> 'delay')::float8);
    run_at := {schema}.whole_seconds((options ->> 'run_at')::float8);
    expires_after := {schema}.whole_seconds((options ->> 'expires_after')::float8);
    max_attempts := coalesce((options ->> 'max_attempts')::bigint, 3);
    visibility_timeout_s := coalesce({schema}.whole_seconds((options ->> 'visibility_timeout_s')::float8), 300);
    backoff_base_s := coalesce({schema}.whole_seconds((options ->> 'backoff_base_s')::float8), 5);
    dead_letter_retention_s := {schema}.whole_seconds((options ->> 'dead_letter_retention_s')::float8);
    unique_key := options ->> 'unique_key';
    on_repeat := coalesce(options ->> 'on_repeat', 'skip');
    serial_key := options ->> 'serial_key';
    serial_limit := coalesce((options ->> 'serial_limit')::bigint, 1);
    trace_context := options ->> 'trace_context';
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
