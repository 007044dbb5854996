-- Jobs whose claims expire in the same second are in the order of claims.
DROP INDEX esker_jobs_claimed;
CREATE INDEX esker_jobs_claimed ON esker_jobs (queue_id, state, claim_expires_at, priority DESC, run_at)
    WHERE claim_expires_at IS NOT NULL;
