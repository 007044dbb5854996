CREATE TABLE {schema}.secrets (
    name text COLLATE "C" PRIMARY KEY,
    secret bytea NOT NULL
);

-- A relay's secret key moves out of the stream of its settings. The first key counts. Each event keeps its offset.
WITH keys AS (
    SELECT event_offset, payload FROM {schema}.stream_events
    WHERE stream = 'relay.settings' AND position('{"change":{"subject":"secret",'::bytea IN payload) = 1
), moved AS (
    INSERT INTO {schema}.secrets
    SELECT 'relay.key', decode(convert_from(payload, 'UTF8')::json -> 'change' -> 'value' ->> 'text', 'hex')
    FROM keys ORDER BY event_offset LIMIT 1
)
UPDATE {schema}.stream_events SET payload = '"key_created"'
WHERE stream = 'relay.settings' AND event_offset IN (SELECT event_offset FROM keys);

-- The relay reads this stream without a consumer.
DELETE FROM {schema}.consumers WHERE stream = 'relay.settings' AND consumer = 'removal';
