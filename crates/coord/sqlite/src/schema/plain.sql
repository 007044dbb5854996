-- The views for plain SQL, which docs/reference/sql.md describes (CJ-04). Joined transactions write through them too (CJ-01).
--
-- Any program that opens the file must be able to parse them, so they use nothing that is newer than SQLite 3.37, and their
-- errors are fixed texts.

CREATE VIEW esker_check_name (name, is_key) AS SELECT NULL, NULL WHERE false;
CREATE TRIGGER esker_check_name_insert INSTEAD OF INSERT ON esker_check_name
BEGIN
    SELECT RAISE(ABORT, 'a name or key must be text, and it must not be blank')
        WHERE typeof(NEW.name) <> 'text' OR trim(NEW.name, char(32, 160, 5760, 8192, 8193, 8194, 8195, 8196, 8197, 8198,
            8199, 8200, 8201, 8202, 8232, 8233, 8239, 8287, 12288)) = '';
    SELECT RAISE(ABORT, 'a name must not be longer than 200 bytes, nor a key longer than 2048 bytes')
        WHERE length(CAST(NEW.name AS BLOB)) > iif(NEW.is_key, 2048, 200);
    SELECT RAISE(ABORT, 'a name or key must not contain control characters')
        WHERE instr(CAST(NEW.name AS BLOB), x'00') > 0
            OR NEW.name GLOB '*[' || char(1) || '-' || char(31) || char(127) || '-' || char(159) || ']*';
    SELECT RAISE(ABORT, 'a name or key must not begin with "__alkstore_"')
        WHERE substr(NEW.name, 1, 11) = '__alkstore_';
END;

-- The newest job. In the transaction that has enqueued one, it is that job, or the one that has its unique key.
CREATE VIEW esker_newest_job (id) AS SELECT ifnull(standing_id, last_id) FROM esker_job_ids;

-- Stores a job whose numbers are integers. esker_enqueue_job in queues/enqueue.sql has checked it.
CREATE VIEW esker_add_job (queue, payload, priority, max_attempts, delay, run_at, expires_after,
    visibility_timeout_s, backoff_base_s, dead_letter_retention_s, created_at, unique_key, on_repeat,
    serial_key, serial_limit, trace_context, tenant, tenant_limit, options)
    AS SELECT NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL
    WHERE false;
CREATE TRIGGER esker_add_job_insert INSTEAD OF INSERT ON esker_add_job
BEGIN
    INSERT INTO esker_queues (name)
        SELECT NEW.queue WHERE NOT EXISTS (SELECT 1 FROM esker_queues WHERE name = NEW.queue);
    -- A sum that is too large becomes a real number, and the cast makes it the largest time (CX-05).
    UPDATE esker_job_ids SET standing_id = NULL;
    INSERT INTO esker_take_key (queue_id, unique_key, on_repeat, run_at, expires_at, taken_at)
        SELECT q.id, NEW.unique_key, ifnull(NEW.on_repeat, 'skip'), run_at, CAST(run_at + NEW.expires_after AS INTEGER),
            NEW.created_at
        FROM esker_queues q, (SELECT ifnull(NEW.run_at,
            CAST(NEW.created_at + ifnull(NEW.delay, 0) AS INTEGER)) AS run_at)
        WHERE q.name = NEW.queue AND NEW.unique_key IS NOT NULL;
    UPDATE esker_job_ids SET last_id = last_id + 1 WHERE standing_id IS NULL;
    INSERT INTO esker_job_payloads (job_id, payload)
        SELECT last_id, CAST(NEW.payload AS BLOB) FROM esker_job_ids
        WHERE standing_id IS NULL AND length(CAST(NEW.payload AS BLOB)) > 1024;
    INSERT INTO esker_jobs (id, queue_id, state, priority, run_at, attempts, max_attempts, visibility_timeout_s,
            backoff_base_s, dead_letter_retention_s, created_at, expires_at, payload, in_journal, trace_context, options)
        SELECT last_id, q.id, iif(ifnull(NEW.serial_key, NEW.tenant) IS NULL, 'pending', 'waiting'), ifnull(NEW.priority, 0), run_at, 0,
            ifnull(NEW.max_attempts, 3), ifnull(NEW.visibility_timeout_s, 300), ifnull(NEW.backoff_base_s, 5),
            NEW.dead_letter_retention_s, NEW.created_at, CAST(run_at + NEW.expires_after AS INTEGER),
            iif(length(CAST(NEW.payload AS BLOB)) > 1024, NULL, CAST(NEW.payload AS BLOB)), q.keeps_journal, NEW.trace_context,
            NEW.options
        FROM esker_job_ids, esker_queues q,
            (SELECT ifnull(NEW.run_at, CAST(NEW.created_at + ifnull(NEW.delay, 0) AS INTEGER)) AS run_at)
        WHERE q.name = NEW.queue AND standing_id IS NULL;
    INSERT INTO esker_job_keys (job_id, queue_id, unique_key, key_until_done, serial_key, serial_limit, run_at, waits,
            tenant, tenant_limit, tenant_waits)
        SELECT id, queue_id, NEW.unique_key, ifnull(NEW.on_repeat, 'skip') = 'skip_until_done', NEW.serial_key,
            ifnull(NEW.serial_limit, 1), run_at, NEW.serial_key IS NOT NULL,
            NEW.tenant, NEW.tenant_limit, iif(NEW.tenant IS NOT NULL AND NEW.serial_key IS NULL, 1, NULL)
        FROM esker_jobs WHERE id = (SELECT last_id FROM esker_job_ids WHERE standing_id IS NULL)
            AND coalesce(NEW.unique_key, NEW.serial_key, NEW.tenant) IS NOT NULL;
    INSERT INTO esker_settle_tenant SELECT id, NEW.tenant FROM esker_queues WHERE NEW.tenant IS NOT NULL AND name = NEW.queue;
    INSERT INTO esker_settle_key SELECT id, NEW.serial_key, ifnull(NEW.serial_limit, 1) FROM esker_queues
        WHERE name = NEW.queue AND NEW.serial_key IS NOT NULL;
    INSERT INTO esker_wakes (origin, channel) VALUES (0, '__alkstore_queue:' || NEW.queue);
END;

CREATE VIEW esker_enqueue_delivery (outbox, payload, delay) AS SELECT NULL, NULL, NULL WHERE false;
CREATE TRIGGER esker_enqueue_delivery_insert INSTEAD OF INSERT ON esker_enqueue_delivery
BEGIN
    INSERT INTO esker_check_name (name) VALUES (NEW.outbox);
    INSERT INTO esker_enqueue_job (queue, payload, delay, max_attempts, visibility_timeout_s)
        VALUES ('__alkstore_outbox:' || NEW.outbox, NEW.payload, NEW.delay, 5, 60);
END;

-- The newest event of each stream. In the transaction that has published one, it is that event.
CREATE VIEW esker_newest_event (stream, event_offset) AS SELECT name, last_offset FROM esker_streams;

CREATE VIEW esker_publish_event (stream, payload, key, created_at) AS SELECT NULL, NULL, NULL, NULL WHERE false;
CREATE TRIGGER esker_publish_event_insert INSTEAD OF INSERT ON esker_publish_event
BEGIN
    INSERT INTO esker_check_name (name) VALUES (NEW.stream);
    SELECT RAISE(ABORT, 'an event needs a payload') WHERE NEW.payload IS NULL;
    SELECT RAISE(ABORT, 'the key of an event must be text, and it must not be empty')
        WHERE NEW.key IS NOT NULL AND (typeof(NEW.key) <> 'text' OR NEW.key = '');
    INSERT INTO esker_streams (name)
        SELECT NEW.stream WHERE NOT EXISTS (SELECT 1 FROM esker_streams WHERE name = NEW.stream);
    UPDATE esker_streams SET last_offset = last_offset + 1 WHERE name = NEW.stream;
    SELECT RAISE(ABORT, 'no more offsets of the stream, or streams, can be numbered') FROM esker_streams
        WHERE name = NEW.stream AND (last_offset >> 40 > 0 OR id >> 23 > 0);
    INSERT INTO esker_stream_events (stream_and_offset, created_at, key, payload)
        SELECT id << 40 | last_offset, ifnull(NEW.created_at, CAST(strftime('%s', 'now') AS INTEGER)),
            NEW.key, CAST(NEW.payload AS BLOB)
        FROM esker_streams WHERE name = NEW.stream;
    INSERT INTO esker_wakes (origin, channel) VALUES (0, '__alkstore_stream:' || NEW.stream);
END;

CREATE VIEW esker_notify_listeners (channel) AS SELECT NULL WHERE false;
CREATE TRIGGER esker_notify_listeners_insert INSTEAD OF INSERT ON esker_notify_listeners
BEGIN
    INSERT INTO esker_check_name (name) VALUES (NEW.channel);
    INSERT INTO esker_wakes (origin, channel) VALUES (0, NEW.channel);
END;

CREATE VIEW esker_saved_offset (stream, consumer, saved_offset) AS
    SELECT s.name, c.consumer, c.saved_offset FROM esker_streams s JOIN esker_consumers c ON c.stream_id = s.id;

CREATE VIEW esker_save_offset (stream, consumer, new_offset) AS SELECT NULL, NULL, NULL WHERE false;
CREATE TRIGGER esker_save_offset_insert INSTEAD OF INSERT ON esker_save_offset
BEGIN
    INSERT INTO esker_check_name (name) VALUES (NEW.stream);
    SELECT RAISE(ABORT, 'the name of a consumer must be text, and it must not be blank')
        WHERE typeof(NEW.consumer) <> 'text' OR trim(NEW.consumer) = '';
    SELECT RAISE(ABORT, 'the offset must be a whole number')
        WHERE NEW.new_offset IS NULL OR NEW.new_offset <> NEW.new_offset | 0;
    SELECT RAISE(ABORT, 'the offset is beyond the newest event of the stream')
        WHERE NEW.new_offset > ifnull((SELECT last_offset FROM esker_streams WHERE name = NEW.stream), 0);
    -- A consumer can begin before the first event.
    INSERT INTO esker_streams (name)
        SELECT NEW.stream WHERE NOT EXISTS (SELECT 1 FROM esker_streams WHERE name = NEW.stream);
    INSERT INTO esker_consumers (stream_id, consumer, saved_offset)
        SELECT id, NEW.consumer, max(NEW.new_offset, 0) FROM esker_streams WHERE name = NEW.stream
        ON CONFLICT DO UPDATE SET saved_offset = excluded.saved_offset WHERE saved_offset < excluded.saved_offset;
END;

-- The events after the saved offset of each consumer, in order.
CREATE VIEW esker_new_events (stream, consumer, event_offset, created_at, key, payload) AS
    SELECT s.name, c.consumer, e.stream_and_offset & 1099511627775, e.created_at, e.key, e.payload
    FROM esker_streams s JOIN esker_consumers c ON c.stream_id = s.id
        JOIN esker_stream_events e ON e.stream_and_offset > s.id << 40 | c.saved_offset
            AND e.stream_and_offset < s.id + 1 << 40
    ORDER BY e.stream_and_offset;
