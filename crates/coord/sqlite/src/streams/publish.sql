-- The views that publish events and notify listeners.

-- The newest event of each stream. In the transaction that has published one, it is that event.
CREATE VIEW esker_newest_event (stream, event_offset) AS SELECT name, last_offset FROM esker_streams;

CREATE VIEW esker_publish_event (stream, payload, key, created_at) AS SELECT NULL, NULL, NULL, NULL WHERE false;
CREATE TRIGGER esker_publish_event_insert INSTEAD OF INSERT ON esker_publish_event
BEGIN
    INSERT INTO esker_check_name (name) VALUES (NEW.stream);
    SELECT RAISE(ABORT, 'an event needs a payload') WHERE NEW.payload IS NULL;
    SELECT RAISE(ABORT, 'the key of an event must be text, and it must not be empty, nor longer than 2048 bytes')
        WHERE NEW.key IS NOT NULL AND (typeof(NEW.key) <> 'text' OR length(CAST(NEW.key AS BLOB)) NOT BETWEEN 1 AND 2048);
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

-- Publishes many events of one stream (CS-24).
CREATE VIEW esker_publish_events (stream, payloads, keys, created_at) AS SELECT NULL, NULL, NULL, NULL WHERE false;
CREATE TRIGGER esker_publish_events_insert INSTEAD OF INSERT ON esker_publish_events
BEGIN
    INSERT INTO esker_check_name (name) VALUES (NEW.stream);
    SELECT RAISE(ABORT, 'payloads must be a JSON array of strings, objects or arrays')
        WHERE json_type(NEW.payloads) IS NOT 'array'
            OR EXISTS (SELECT 1 FROM json_each(NEW.payloads) WHERE type NOT IN ('text', 'object', 'array'));
    SELECT RAISE(ABORT, 'a list of keys must have one entry for each payload')
        WHERE json_type(NEW.keys) <> 'array' OR json_array_length(NEW.keys) <> json_array_length(NEW.payloads);
    -- Older versions of SQLite would cut the string there.
    SELECT RAISE(ABORT, 'the strings in payloads and keys must not contain NUL')
        WHERE instr(replace(NEW.payloads || ifnull(NEW.keys, ''), '\\', ''), '\u0000');
    SELECT RAISE(ABORT, 'the key of an event must be text, and it must not be empty, nor longer than 2048 bytes') FROM json_each(NEW.keys)
        WHERE type NOT IN ('text', 'null') OR length(CAST(value AS BLOB)) NOT BETWEEN 1 AND 2048;
    SELECT RAISE(IGNORE) WHERE json_array_length(NEW.payloads) = 0;

    INSERT INTO esker_streams (name)
        SELECT NEW.stream WHERE NOT EXISTS (SELECT 1 FROM esker_streams WHERE name = NEW.stream);
    SELECT RAISE(ABORT, 'no more offsets of the stream, or streams, can be numbered') FROM esker_streams
        WHERE name = NEW.stream AND ((last_offset + json_array_length(NEW.payloads)) >> 40 > 0 OR id >> 23 > 0);
    -- A join of the two arrays would take quadratic time.
    INSERT INTO esker_stream_events (stream_and_offset, created_at, key, payload)
        SELECT (SELECT id << 40 | last_offset FROM esker_streams WHERE name = NEW.stream) + position + 1,
            ifnull(NEW.created_at, CAST(strftime('%s', 'now') AS INTEGER)), max(event_key), CAST(max(payload) AS BLOB)
        FROM (SELECT key AS position, value AS payload, NULL AS event_key FROM json_each(NEW.payloads)
            UNION ALL SELECT key, NULL, value FROM json_each(NEW.keys))
        GROUP BY position;
    UPDATE esker_streams SET last_offset = last_offset + json_array_length(NEW.payloads) WHERE name = NEW.stream;
    INSERT INTO esker_wakes (origin, channel) VALUES (0, '__alkstore_stream:' || NEW.stream);
END;

CREATE VIEW esker_notify_listeners (channel) AS SELECT NULL WHERE false;
CREATE TRIGGER esker_notify_listeners_insert INSTEAD OF INSERT ON esker_notify_listeners
BEGIN
    INSERT INTO esker_check_name (name) VALUES (NEW.channel);
    INSERT INTO esker_wakes (origin, channel) VALUES (0, NEW.channel);
END;
