-- Every name begins with `esker_`. Only the schema is rewritten, so the size of the store does not
-- matter.
ALTER TABLE events RENAME TO esker_events;
ALTER TABLE by_id RENAME COLUMN place TO id_order;
ALTER TABLE by_id RENAME TO esker_events_by_id;
ALTER TABLE by_time RENAME COLUMN place TO id_order;
ALTER TABLE by_time RENAME TO esker_events_by_time;
ALTER TABLE by_kind RENAME COLUMN place TO id_order;
ALTER TABLE by_kind RENAME TO esker_events_by_kind;
ALTER TABLE by_author RENAME COLUMN place TO id_order;
ALTER TABLE by_author RENAME TO esker_events_by_author;
ALTER TABLE by_tag RENAME COLUMN place TO id_order;
ALTER TABLE by_tag RENAME TO esker_events_by_tag;
ALTER TABLE by_address RENAME TO esker_events_by_address;
ALTER TABLE by_expiry RENAME TO esker_events_by_expiry;
ALTER TABLE deletions RENAME TO esker_deletions;
ALTER TABLE vanishes RENAME TO esker_vanishes;
ALTER TABLE kinds RENAME TO esker_event_kinds;
DROP INDEX tag_graves_by_flush;
ALTER TABLE tag_graves RENAME COLUMN grave TO tombstone;
ALTER TABLE tag_graves RENAME COLUMN place TO id_order;
ALTER TABLE tag_graves RENAME TO esker_tag_tombstones;
CREATE INDEX esker_tag_tombstones_by_flush ON esker_tag_tombstones (flush);
ALTER TABLE event_store RENAME TO esker_event_store;
