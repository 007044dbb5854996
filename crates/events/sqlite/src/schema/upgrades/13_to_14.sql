-- Whether the store gives audiences, the events of each kind that have one, and the rooms of removed events (see `audiences.rs`).
ALTER TABLE esker_event_store ADD COLUMN has_audiences INTEGER NOT NULL DEFAULT 0;
ALTER TABLE esker_event_kinds ADD COLUMN room_events INTEGER NOT NULL DEFAULT 0;
ALTER TABLE esker_event_removals ADD COLUMN room TEXT;
CREATE INDEX esker_event_removals_of_rooms ON esker_event_removals (id) WHERE room IS NOT NULL;
