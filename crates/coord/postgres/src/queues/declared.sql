-- The options that a task's workers declare (CQ-27). `enqueue` takes the omitted options of its jobs from them.

-- The declared options of a queue over the defaults of outboxes, or null if it has neither.
CREATE OR REPLACE FUNCTION {schema}.declared_options(queue_name text) RETURNS jsonb LANGUAGE plpgsql STABLE
SET enable_seqscan = off
AS $$
DECLARE
    declared jsonb := (SELECT nullif(s.options::jsonb -> 'job_options', 'null') FROM {schema}.queue_settings s WHERE s.queue = queue_name);
BEGIN
    IF starts_with(queue_name, '__alkstore_outbox:') THEN
        RETURN '{"max_attempts":5,"visibility_timeout_s":60}' || coalesce(declared, '{}');
    END IF;
    RETURN declared;
END $$;

-- Adds the declared options that belong into a job's column `options`.
CREATE OR REPLACE FUNCTION {schema}.with_declared_extras(options text, declared jsonb) RETURNS text LANGUAGE sql STABLE
AS $$ SELECT CASE WHEN declared ?| '{tenant,attempts_per_step}'::text[]
    THEN (jsonb_strip_nulls(jsonb_build_object('tenant', declared -> 'tenant', 'tenant_limit', declared -> 'tenant_limit',
        'attempts_per_step', declared -> 'attempts_per_step')) || coalesce(options, '{}')::jsonb)::text
    ELSE options END $$;
