-- The views that add and remove schedules (CD-01, CD-10).

-- Adds or replaces a schedule, which keeps its next boundary unless its specification changes (CD-03). `schedule` is the JSON of
-- `CheckedSchedule` in Rust. The payload comes apart, because `unhex` is missing from older versions of SQLite.
CREATE VIEW esker_store_schedule (schedule, payload) AS SELECT NULL, NULL WHERE false;
CREATE TRIGGER esker_store_schedule_insert INSTEAD OF INSERT ON esker_store_schedule
BEGIN
    SELECT RAISE(ABORT, 'another task has a schedule with this name; choose another, or remove that one') FROM esker_schedules
        WHERE name = json_extract(NEW.schedule, '$.name') AND queue <> json_extract(NEW.schedule, '$.queue')
            AND NOT json_extract(NEW.schedule, '$.may_change_queue');
    INSERT INTO esker_schedules (name, spec, next_at, queue, priority, expires_s, max_attempts, visibility_timeout_s,
            backoff_base_s, dead_letter_retention_s, payload, keys, options)
        VALUES (json_extract(NEW.schedule, '$.name'), json_extract(NEW.schedule, '$.spec'),
            json_extract(NEW.schedule, '$.next_at'), json_extract(NEW.schedule, '$.queue'),
            json_extract(NEW.schedule, '$.priority'), json_extract(NEW.schedule, '$.expires_s'),
            json_extract(NEW.schedule, '$.max_attempts'), json_extract(NEW.schedule, '$.visibility_timeout_s'),
            json_extract(NEW.schedule, '$.backoff_base_s'), json_extract(NEW.schedule, '$.dead_letter_retention_s'),
            CAST(NEW.payload AS BLOB), json_extract(NEW.schedule, '$.keys'), json_extract(NEW.schedule, '$.options'))
        ON CONFLICT (name) DO UPDATE SET next_at = iif(spec = excluded.spec, next_at, excluded.next_at), spec = excluded.spec,
            queue = excluded.queue, priority = excluded.priority, expires_s = excluded.expires_s, max_attempts = excluded.max_attempts,
            visibility_timeout_s = excluded.visibility_timeout_s, backoff_base_s = excluded.backoff_base_s,
            dead_letter_retention_s = excluded.dead_letter_retention_s, payload = excluded.payload, keys = excluded.keys,
            options = excluded.options;
    INSERT INTO esker_wakes (origin, channel) VALUES (0, '__alkstore_schedules');
END;

CREATE VIEW esker_remove_schedule (name) AS SELECT NULL WHERE false;
CREATE TRIGGER esker_remove_schedule_insert INSTEAD OF INSERT ON esker_remove_schedule
BEGIN
    DELETE FROM esker_schedules WHERE name = NEW.name;
    INSERT INTO esker_wakes (origin, channel) VALUES (0, '__alkstore_schedules');
END;
