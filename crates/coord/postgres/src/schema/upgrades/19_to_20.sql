-- From 0.1.4 to 0.2.0.

DELETE FROM {schema}.schema WHERE component = 'coord newest';

DROP FUNCTION IF EXISTS {schema}.count_attempts_per_step;

-- It is made again, so that it also fires under `session_replication_role = replica`.
DROP TRIGGER IF EXISTS late_events_append ON {schema}.late_events;

-- Older releases claim jobs by these names. One that the registry has missed can then claim no more (DB-67).
DROP FUNCTION IF EXISTS {schema}.claim, {schema}.claim_first;

-- 0.1.1 changed a setting without clearing its owners, so a declaration whose value is not in effect has ended.
UPDATE {schema}.queue_settings SET options = jsonb_set(options::jsonb, '{owners}', (options::jsonb -> 'owners') - ARRAY(
        SELECT key FROM jsonb_each(options::jsonb -> 'owners') WHERE value -> 'value' IS DISTINCT FROM CASE key
            WHEN 'concurrency' THEN to_jsonb(concurrency)
            WHEN 'rate' THEN jsonb_build_object('jobs', rate_jobs, 'seconds', rate_seconds)
            WHEN 'fair' THEN to_jsonb(fair)
            ELSE options::jsonb -> (key || '_s') END))
    WHERE jsonb_typeof(options::jsonb -> 'owners') = 'object';

-- 0.1.2 declared a setting without clearing its override.
UPDATE {schema}.queue_settings SET options = jsonb_set(options::jsonb, '{overridden}',
        (options::jsonb -> 'overridden') - ARRAY(SELECT jsonb_object_keys(options::jsonb -> 'owners')))
    WHERE jsonb_typeof(options::jsonb -> 'owners') = 'object' AND jsonb_typeof(options::jsonb -> 'overridden') = 'object';
