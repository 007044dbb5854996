-- Adds a change of a job to the journal of its queue.
CREATE VIEW esker_add_change (queue_id, job_id, change) AS SELECT NULL, NULL, NULL WHERE false;
CREATE TRIGGER esker_add_change_insert INSTEAD OF INSERT ON esker_add_change
BEGIN
    INSERT INTO esker_streams (name) SELECT '__alkstore_journal:' || q.name FROM esker_queues q WHERE q.id = NEW.queue_id
        AND NOT EXISTS (SELECT 1 FROM esker_streams s WHERE s.name = '__alkstore_journal:' || q.name);
    UPDATE esker_streams SET last_offset = last_offset + 1
        WHERE name = (SELECT '__alkstore_journal:' || name FROM esker_queues WHERE id = NEW.queue_id);
    INSERT INTO esker_stream_events (stream_and_offset, created_at, payload, job_id)
        SELECT s.id << 40 | s.last_offset, CAST(strftime('%s', 'now') AS INTEGER), CAST(NEW.change AS BLOB),
            NEW.job_id
        FROM esker_queues q JOIN esker_streams s ON s.name = '__alkstore_journal:' || q.name WHERE q.id = NEW.queue_id;
    INSERT INTO esker_wakes (origin, channel)
        SELECT 0, '__alkstore_stream:__alkstore_journal:' || name FROM esker_queues WHERE id = NEW.queue_id;
END;
