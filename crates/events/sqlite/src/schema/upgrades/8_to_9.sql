-- The optional indexes, each with the `seq` up to which events lack their rows (see `indexes.rs`).
ALTER TABLE esker_event_store ADD COLUMN indexes TEXT NOT NULL DEFAULT 'author+tag=0';
