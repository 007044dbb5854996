
-- `written_by` is the transaction that has put a row at its place in the indexes of claims. `queues/bookmarks.sql`
-- explains its use. Existing rows need none, because every bookmark is younger than they are.
ALTER TABLE {schema}.jobs ADD written_by xid8;
ALTER TABLE {schema}.jobs ALTER written_by SET DEFAULT pg_current_xact_id();
ALTER TABLE {schema}.unsettled_keys ADD written_by xid8;
ALTER TABLE {schema}.unsettled_keys ALTER written_by SET DEFAULT pg_current_xact_id();

-- The condition keeps the planner from using this index for other searches in a queue.
CREATE INDEX jobs_written ON {schema}.jobs (queue, written_by) WHERE written_by IS NOT NULL;
CREATE INDEX unsettled_keys_written ON {schema}.unsettled_keys (written_by);

-- Their new arguments have defaults, so the calls of older programs keep working.
DROP FUNCTION IF EXISTS {schema}.claim, {schema}.expire_claims, {schema}.settle_keys, {schema}.open_gate,
    {schema}.allowed_from;

CREATE FUNCTION {schema}.stamp_job() RETURNS trigger LANGUAGE plpgsql
AS $$
BEGIN
    NEW.written_by := pg_current_xact_id();
    RETURN NEW;
END $$;

-- Claims set the stamp themselves, which saves them the call.
CREATE TRIGGER jobs_stamp
    BEFORE UPDATE OF id, queue, state, priority, run_at, turn, claim_expires_at, expires_at ON {schema}.jobs
    FOR EACH ROW WHEN (NEW.written_by IS DISTINCT FROM pg_current_xact_id())
    EXECUTE FUNCTION {schema}.stamp_job();
ALTER TABLE {schema}.jobs ENABLE ALWAYS TRIGGER jobs_stamp;
