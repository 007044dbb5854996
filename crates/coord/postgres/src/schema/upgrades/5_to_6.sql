-- Jobs have keys, and queues can keep journals.
DROP FUNCTION IF EXISTS {schema}.enqueue(bigint, text[], int[], bigint[], bigint[], bigint[], bigint[], bigint[], bigint[], bigint[],
    bigint[], bigint[], bytea[]);
DROP FUNCTION IF EXISTS {schema}.enqueue_job(text, bytea, bigint, bigint, bigint, bigint, bigint, bigint, bigint, bigint, bigint);
DROP FUNCTION IF EXISTS {schema}.enqueue_job(text, text, bigint, bigint, bigint, bigint, bigint, bigint, bigint, bigint, bigint);
ALTER TABLE {schema}.jobs ADD COLUMN unique_key text COLLATE "C", ADD COLUMN key_until_done boolean,
    ADD COLUMN serial_key text COLLATE "C", ADD COLUMN serial_limit bigint, ADD COLUMN in_journal boolean,
    ADD COLUMN trace_context text;
DROP FUNCTION IF EXISTS {schema}.claim(bigint, text[], text[], bigint[], bigint[], bigint, bigint);
DROP INDEX {schema}.jobs_claimable_expiring;
CREATE INDEX jobs_claimable_expiring ON {schema}.jobs (queue, expires_at)
    WHERE state IN ('pending', 'expired_claim', 'waiting') AND expires_at IS NOT NULL;
CREATE UNIQUE INDEX jobs_unique ON {schema}.jobs (queue, unique_key) WHERE unique_key IS NOT NULL;
CREATE INDEX jobs_waiting ON {schema}.jobs (queue, serial_key, serial_limit, run_at, id) WHERE state = 'waiting';
CREATE INDEX jobs_with_place ON {schema}.jobs (queue, serial_key, serial_limit)
    WHERE serial_key IS NOT NULL AND state <> 'waiting';
CREATE INDEX jobs_last_of_key ON {schema}.jobs (queue, claim_expires_at)
    WHERE state = 'final_attempt' AND serial_key IS NOT NULL;
CREATE TABLE {schema}.unsettled_keys (
    id bigint GENERATED ALWAYS AS IDENTITY,
    queue text COLLATE "C" NOT NULL,
    serial_key text COLLATE "C" NOT NULL,
    serial_limit bigint NOT NULL,
    PRIMARY KEY (queue, id)
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000);
ALTER TABLE {schema}.dead_jobs ADD COLUMN serial_key text COLLATE "C", ADD COLUMN serial_limit bigint,
    ADD COLUMN in_journal boolean;
ALTER TABLE {schema}.schedules ADD COLUMN keys text;

DROP FUNCTION IF EXISTS {schema}.publish(bigint, text, text[], bigint[], int[], bigint[], bigint[], text[], bytea[]);
ALTER TABLE {schema}.queues ADD COLUMN keeps_journal boolean;
ALTER TABLE {schema}.stream_events ADD COLUMN job_id bigint;
ALTER TABLE {schema}.late_events ADD COLUMN job_id bigint;
