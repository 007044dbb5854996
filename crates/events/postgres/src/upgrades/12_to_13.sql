
-- Whether the store gives audiences, the events of each kind that have one, and the rooms of removed events (see `audiences.rs`).
ALTER TABLE {schema}.event_log ADD has_audiences boolean NOT NULL DEFAULT false;
ALTER TABLE {schema}.event_kinds ADD room_events bigint NOT NULL DEFAULT 0;
ALTER TABLE {schema}.event_removals ADD room bytea;
CREATE INDEX event_removals_of_rooms ON {schema}.event_removals (id) WHERE room IS NOT NULL;
