-- Counters jump when the store has gone back. The file may have jumped before this upgrade.
ALTER TABLE esker_streams ADD COLUMN resumed_at INTEGER NOT NULL DEFAULT 0;
UPDATE esker_streams SET last_offset = min(max(last_offset + step, jumped_to), 1099511627775)
    FROM esker_history WHERE jumped_to > 0;
UPDATE esker_streams SET resumed_at = last_offset FROM esker_history WHERE jumped_to > 0;
UPDATE esker_locks SET fence = max(fence + step, jumped_to) FROM esker_history WHERE jumped_to > 0;
UPDATE esker_job_ids SET last_id = max(last_id + step, jumped_to) FROM esker_history WHERE jumped_to > 0;
