-- The rows of the tag index have marks (see `tag_index/rows.rs`). Those of the stored events are written again while the store serves.
UPDATE esker_event_store SET indexes = indexes || ' +marks=' || seq FROM sqlite_sequence WHERE name = 'esker_events' AND seq > 0;
