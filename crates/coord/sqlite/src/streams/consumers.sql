-- The views for the consumers of streams.

CREATE VIEW esker_saved_offset (stream, consumer, saved_offset) AS
    SELECT s.name, c.consumer, c.saved_offset FROM esker_streams s JOIN esker_consumers c ON c.stream_id = s.id;

CREATE VIEW esker_save_offset (stream, consumer, new_offset) AS SELECT NULL, NULL, NULL WHERE false;
CREATE TRIGGER esker_save_offset_insert INSTEAD OF INSERT ON esker_save_offset
BEGIN
    INSERT INTO esker_check_name (name) VALUES (NEW.stream);
    SELECT RAISE(ABORT, 'the name of a consumer must be text, and it must not be blank')
        WHERE typeof(NEW.consumer) <> 'text' OR trim(NEW.consumer) = '';
    SELECT RAISE(ABORT, 'the name of a consumer must not be longer than 65536 bytes') WHERE length(CAST(NEW.consumer AS blob)) > 65536;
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

-- Moves a consumer forward, and fails unless it is at the old offset (CS-12). Null stands for any below the new one.
-- A version that is not null must be the consumer's (CS-28).
CREATE VIEW esker_advance_offset (stream, consumer, old_offset, new_offset, version) AS
    SELECT NULL, NULL, NULL, NULL, NULL WHERE false;
CREATE TRIGGER esker_advance_offset_insert INSTEAD OF INSERT ON esker_advance_offset
BEGIN
    SELECT RAISE(ABORT, 'the new offset must be above the old one')
        WHERE NEW.new_offset + 0 <= NEW.old_offset + 0;
    SELECT RAISE(ABORT, 'the consumer has moved since its batch was read; roll the transaction back')
        FROM (SELECT ifnull((SELECT saved_offset FROM esker_saved_offset
            WHERE stream = NEW.stream AND consumer = NEW.consumer), 0) AS saved)
        WHERE saved <> NEW.old_offset + 0 OR saved >= NEW.new_offset + 0;
    SELECT RAISE(ABORT, 'the version of the consumer has changed since its batch was read; roll the transaction back')
        FROM esker_streams s JOIN esker_consumers c ON c.stream_id = s.id
        WHERE s.name = NEW.stream AND c.consumer = NEW.consumer AND c.version <> NEW.version + 0;
    INSERT INTO esker_save_offset (stream, consumer, new_offset) VALUES (NEW.stream, NEW.consumer, NEW.new_offset);
END;
