-- What the defaults of 0.2.0 stop or wake (DB-70): a line for each kind, with its first names.
WITH found (advice, name) AS (
    SELECT 'jobs whose code has changed become dead before their next step, unless their task turns strict replay off', job_id::text
        FROM {schema}.job_steps JOIN {schema}.jobs ON id = job_id WHERE name = '(changed)'
    UNION ALL SELECT 'dead jobs have run steps after their failed one, so a redrive needs force', job_id::text
        FROM {schema}.job_steps WHERE name = '(compensated)'
    UNION ALL SELECT DISTINCT 'jobs wait for children of which one is dead, so their join will fail unless it allows dead ones', job_id::text
        FROM {schema}.job_children JOIN {schema}.job_steps USING (job_id, name) JOIN {schema}.jobs ON id = job_id WHERE ended = 'dead' AND value IS NULL
    UNION ALL SELECT 'schedules are overdue, and every worker now runs schedules; remove those that must not fire', name
        FROM {schema}.schedules WHERE paused IS NOT TRUE AND next_at < date_part('epoch', now())
    UNION ALL SELECT 'consumers are behind deleted events, where a worker now stops until you skip the gap', consumer || ' of ' || name
        FROM {schema}.consumers c JOIN {schema}.streams ON name = c.stream WHERE saved_offset < last_offset
            AND NOT EXISTS (SELECT FROM {schema}.stream_events e WHERE e.stream = c.stream AND event_offset <= saved_offset + 1))
SELECT format('%s %s: %s', count(*), advice, array_to_string((array_agg(name ORDER BY name))[:10], ', ')) FROM found GROUP BY advice
