-- Offsets, fences and job ids jump when the store has gone back (CX-12).

CREATE TRIGGER esker_coord_jump AFTER UPDATE OF jumped_to ON esker_history
BEGIN
    UPDATE esker_streams SET last_offset = min(max(last_offset + NEW.step, NEW.jumped_to), 1099511627775);
    UPDATE esker_streams SET resumed_at = last_offset;
    UPDATE esker_locks SET fence = max(fence + NEW.step, NEW.jumped_to);
    UPDATE esker_job_ids SET last_id = max(last_id + NEW.step, NEW.jumped_to);
    UPDATE esker_job_ids SET unknown_up_to = last_id;
END;

-- A stream or lock with the name of a new one may have been lost.
CREATE TRIGGER esker_streams_resume AFTER INSERT ON esker_streams WHEN NEW.last_offset = 0
BEGIN
    UPDATE esker_streams SET last_offset = jumped_to, resumed_at = jumped_to FROM esker_history
        WHERE esker_streams.id = NEW.id AND jumped_to > 0;
END;
