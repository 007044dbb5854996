
-- The optional indexes, each with the `seq` up to which events lack their rows (see `indexes.rs`).
ALTER TABLE {schema}.event_log ADD indexes text NOT NULL DEFAULT '';
