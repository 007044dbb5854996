-- additive

-- The last failure of a consumer that a worker runs, as JSON. It counts while the consumer is at `saved_offset` (CS-15).
CREATE TABLE esker_consumer_failures (
    stream_id INTEGER NOT NULL,
    consumer TEXT NOT NULL,
    saved_offset INTEGER NOT NULL,
    failure TEXT NOT NULL,
    PRIMARY KEY (stream_id, consumer)
) STRICT;

-- The streams that were deleted. Their rows in esker_streams stay, so that no offset is used twice (CS-19).
CREATE TABLE esker_deleted_streams (
    stream_id INTEGER PRIMARY KEY
) STRICT;

-- Moves a consumer forward, and fails unless it is at the old offset (CS-12).
CREATE VIEW esker_advance_offset (stream, consumer, old_offset, new_offset) AS SELECT NULL, NULL, NULL, NULL WHERE false;
CREATE TRIGGER esker_advance_offset_insert INSTEAD OF INSERT ON esker_advance_offset
BEGIN
    SELECT RAISE(ABORT, 'the new offset must be above the old one')
        WHERE (NEW.new_offset + 0 > NEW.old_offset + 0) IS NOT true;
    SELECT RAISE(ABORT, 'the consumer has moved since its batch was read; roll the transaction back')
        WHERE NEW.old_offset + 0 <> ifnull((SELECT saved_offset FROM esker_saved_offset
            WHERE stream = NEW.stream AND consumer = NEW.consumer), 0);
    INSERT INTO esker_save_offset (stream, consumer, new_offset) VALUES (NEW.stream, NEW.consumer, NEW.new_offset);
END;
