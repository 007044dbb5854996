
-- The CRC-32 of `json`. Older rows have none.
ALTER TABLE {schema}.events ADD checksum int;

-- Events that `esker check --set-aside` has taken out. A request keeps its rows in `event_requests`.
CREATE TABLE {schema}.damaged_events (seq bigint PRIMARY KEY, json bytea NOT NULL);
