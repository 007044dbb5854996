-- Tables have the same names as on SQLite, and the states of jobs have names. Versions are kept per component.
DROP TABLE {schema}.version;
DROP FUNCTION {schema}.exact_clock, {schema}.clock, {schema}.after, {schema}.wait_ms, {schema}.publish, {schema}.read_events,
    {schema}.enqueue, {schema}.bury, {schema}.settle, {schema}.claim, {schema}.ack, {schema}.settle_claim, {schema}.next_ready,
    {schema}.try_lock, {schema}.sweep, {schema}.redrive, {schema}.counts;

ALTER TABLE {schema}.events RENAME TO stream_events;
ALTER INDEX {schema}.events_pkey RENAME TO stream_events_pkey;

ALTER TABLE {schema}.dead RENAME TO dead_jobs;
ALTER INDEX {schema}.dead_pkey RENAME TO dead_jobs_pkey;
ALTER INDEX {schema}.dead_queue RENAME TO dead_jobs_queue;
ALTER INDEX IF EXISTS {schema}.dead_retained RENAME TO dead_jobs_retention;

DROP INDEX {schema}.jobs_open, {schema}.jobs_held, {schema}.jobs_open_expiring;
DROP INDEX IF EXISTS {schema}.jobs_lapsed;
ALTER TABLE {schema}.jobs ALTER lane DROP DEFAULT;
ALTER TABLE {schema}.jobs ALTER lane TYPE text COLLATE "C" USING CASE
    WHEN lane = 1 THEN 'processing'
    WHEN lane = 2 THEN 'final_attempt'
    WHEN token IS NULL THEN 'pending'
    ELSE 'expired_claim' END;
ALTER TABLE {schema}.jobs RENAME lane TO state;
ALTER TABLE {schema}.jobs ALTER state SET DEFAULT 'pending';
CREATE INDEX jobs_claimable ON {schema}.jobs (queue, priority DESC, run_at, id)
    WHERE state IN ('pending', 'expired_claim');
CREATE INDEX jobs_claimable_expiring ON {schema}.jobs (queue, expires_at)
    WHERE state IN ('pending', 'expired_claim') AND expires_at IS NOT NULL;
CREATE INDEX jobs_processing ON {schema}.jobs (queue, claim_expires_at) WHERE state = 'processing';
CREATE INDEX jobs_final_attempt ON {schema}.jobs (queue, claim_expires_at) WHERE state = 'final_attempt';
