-- Whether a removed event was neither in a room nor held (STORE-A02). It is null if the store gave no audiences at the time,
-- so the index of a store without rooms stays empty.
ALTER TABLE esker_event_removals ADD COLUMN was_public INTEGER;
CREATE INDEX esker_event_removals_by_id ON esker_event_removals (id) WHERE was_public IS NOT NULL;
