-- Jobs whose claims expire in the same second are in the order of claims, and answers are limited in bytes.
DROP FUNCTION IF EXISTS {schema}.read_events, {schema}.expire_claims, {schema}.claim;
DROP INDEX {schema}.jobs_processing;
CREATE INDEX jobs_processing ON {schema}.jobs (queue, claim_expires_at, priority DESC, run_at, id)
    WHERE state = 'processing';
