CREATE TABLE esker_secrets (name TEXT PRIMARY KEY, secret BLOB NOT NULL) STRICT, WITHOUT ROWID;

-- A relay's secret key moves out of the stream of its settings. The first key counts. Each event keeps its offset.
CREATE TEMP TABLE relay_keys AS
SELECT stream_and_offset, unhex(CAST(payload AS TEXT) ->> '$.change.value.text') AS secret
FROM esker_streams s JOIN esker_stream_events e ON e.stream_and_offset BETWEEN s.id << 40 AND ((s.id + 1) << 40) - 1
WHERE s.name = 'relay.settings' AND CAST(payload AS TEXT) LIKE '{"change":{"subject":"secret",%';
INSERT INTO esker_secrets SELECT 'relay.key', secret FROM relay_keys ORDER BY stream_and_offset LIMIT 1;
UPDATE esker_stream_events SET payload = CAST('"key_created"' AS BLOB)
WHERE stream_and_offset IN (SELECT stream_and_offset FROM relay_keys);
DROP TABLE relay_keys;

-- The relay reads this stream without a consumer.
DELETE FROM esker_consumers
WHERE consumer = 'removal' AND stream_id = (SELECT id FROM esker_streams WHERE name = 'relay.settings');
