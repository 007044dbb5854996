-- No row of a run has a later time than this.
ALTER TABLE esker_tag_runs ADD COLUMN newest INTEGER NOT NULL DEFAULT 9223372036854775807;
