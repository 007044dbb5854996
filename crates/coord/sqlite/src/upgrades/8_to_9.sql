-- The views work on SQLite 3.37, and accept real numbers.

-- The views are made again. Older files have none.
DROP VIEW IF EXISTS esker_take_key;
DROP VIEW IF EXISTS esker_settle_key;
DROP VIEW IF EXISTS esker_ack_job;
DROP VIEW IF EXISTS esker_check_name;
DROP VIEW IF EXISTS esker_newest_job;
DROP VIEW IF EXISTS esker_enqueue_job;
DROP VIEW IF EXISTS esker_enqueue_delivery;
DROP VIEW IF EXISTS esker_newest_event;
DROP VIEW IF EXISTS esker_publish_event;
DROP VIEW IF EXISTS esker_notify_listeners;
DROP VIEW IF EXISTS esker_saved_offset;
DROP VIEW IF EXISTS esker_save_offset;
DROP VIEW IF EXISTS esker_new_events;
DROP VIEW IF EXISTS esker_wake_job;
DROP VIEW IF EXISTS esker_end_steps;
DROP VIEW IF EXISTS esker_check_step;
DROP VIEW IF EXISTS esker_saved_step;
DROP VIEW IF EXISTS esker_save_step;
DROP VIEW IF EXISTS esker_signal_job;
DROP VIEW IF EXISTS esker_add_change;
DROP TRIGGER IF EXISTS esker_dead_jobs_leave_steps;
