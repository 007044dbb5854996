-- What the defaults of 0.2.0 stop or wake (DB-70): a line for each kind, with its first names.
WITH found (advice, name) AS (
    SELECT 'jobs whose code has changed become dead before their next step, unless their task turns strict replay off', job_id
        FROM esker_job_steps JOIN esker_jobs ON id = job_id WHERE name = '(changed)'
    UNION ALL SELECT 'dead jobs have run steps after their failed one, so a redrive needs force', job_id
        FROM esker_job_steps WHERE name = '(compensated)'
    UNION ALL SELECT DISTINCT 'jobs wait for children of which one is dead, so their join will fail unless it allows dead ones', job_id
        FROM esker_job_children JOIN esker_job_steps USING (job_id, name) JOIN esker_jobs ON id = job_id WHERE ended = 'dead' AND value IS NULL
    UNION ALL SELECT 'schedules are overdue, and every worker now runs schedules; remove those that must not fire', name
        FROM esker_schedules WHERE paused IS NOT TRUE AND next_at < CAST(strftime('%s', 'now') AS INTEGER)
    UNION ALL SELECT 'consumers are behind deleted events, where a worker now stops until you skip the gap', consumer || ' of ' || name
        FROM esker_consumers JOIN esker_streams ON id = stream_id WHERE saved_offset < last_offset
            AND NOT EXISTS (SELECT 1 FROM esker_stream_events WHERE stream_and_offset BETWEEN id << 40 AND (id << 40) + saved_offset + 1))
SELECT printf('%d %s: %s', count(*), advice, group_concat(iif(rank <= 10, name, NULL), ', '))
FROM (SELECT *, row_number() OVER (PARTITION BY advice ORDER BY name) AS rank FROM found) GROUP BY advice
