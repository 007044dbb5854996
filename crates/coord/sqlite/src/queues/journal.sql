-- The triggers of journals (CJ-15), and the index that finds the changes of a job. They cost each statement that changes jobs a
-- little, so the first queue that keeps a journal adds them.

CREATE INDEX IF NOT EXISTS esker_stream_events_of_job ON esker_stream_events (job_id) WHERE job_id IS NOT NULL;

CREATE TRIGGER esker_jobs_begin_in_journal AFTER INSERT ON esker_jobs WHEN NEW.in_journal
BEGIN
    INSERT INTO esker_add_change VALUES (NEW.queue_id, NEW.id,
        json_object('job', NEW.id, 'state', 'pending', 'attempts', NEW.attempts, 'error', NEW.last_error));
END;
-- Each claim has another token, and a pending job has none.
CREATE TRIGGER esker_jobs_change_in_journal AFTER UPDATE OF token ON esker_jobs WHEN NEW.in_journal
BEGIN
    INSERT INTO esker_add_change VALUES (NEW.queue_id, NEW.id,
        json_object('job', NEW.id, 'state', iif(NEW.token IS NULL, 'pending', 'processing'), 'attempts', NEW.attempts,
            'worker', NEW.worker, 'error', NEW.last_error));
END;
CREATE TRIGGER esker_jobs_end_in_journal AFTER DELETE ON esker_jobs WHEN OLD.in_journal
BEGIN
    INSERT INTO esker_add_change VALUES (OLD.queue_id, OLD.id, json_object('job', OLD.id,
        'state', CASE WHEN EXISTS (SELECT 1 FROM esker_dead_jobs WHERE id = OLD.id) THEN 'dead'
            WHEN OLD.state = 'cancelled' THEN 'cancelled' ELSE 'done' END,
        'attempts', OLD.attempts,
        'error', ifnull((SELECT last_error FROM esker_dead_jobs WHERE id = OLD.id), OLD.last_error)));
    INSERT INTO esker_wakes (origin, channel) VALUES (0, '__alkstore_ended:' || OLD.id);
END;
