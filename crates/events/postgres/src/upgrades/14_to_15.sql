-- Whether a removed event was neither in a room nor held (STORE-A02). It is null if the store gave no audiences at the time,
-- so the index of a store without rooms stays empty.
ALTER TABLE {schema}.event_removals ADD was_public boolean;
CREATE INDEX event_removals_by_id ON {schema}.event_removals (id) WHERE was_public IS NOT NULL;
