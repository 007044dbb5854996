-- Keeps sequences right across logical replication, which copies only rows (DB-32), and checks the
-- counters (DB-33).
--
-- Jobs are deleted, so their rows do not show which ids were used. Instead, no job commits unless the table
-- `job_id_marks` has a mark at or above its id. On a subscriber, each mark that arrives moves the sequence.
-- If the rows were copied without triggers, the sequence is still unused, and the first enqueue moves it.
--
-- Triggers do this work, because several statements insert jobs.

CREATE OR REPLACE FUNCTION {schema}.job_id_mark() RETURNS bigint LANGUAGE plpgsql STABLE
SET enable_seqscan = off
AS $$ BEGIN RETURN coalesce((SELECT m.id FROM {schema}.job_id_marks m ORDER BY m.id DESC LIMIT 1), 0); END $$;

-- The id after which new jobs continue.
CREATE OR REPLACE FUNCTION {schema}.last_job_id() RETURNS bigint LANGUAGE sql STABLE
AS $$
    SELECT CASE WHEN s.is_called THEN s.last_value ELSE greatest(s.last_value - 1, {schema}.job_id_mark()) END
    FROM {schema}.job_id s
$$;

-- Moves a sequence past a number, unless it is there already.
CREATE OR REPLACE FUNCTION {schema}.advance_sequence(sequence regclass, used bigint) RETURNS bigint
LANGUAGE sql
AS $$ SELECT setval(sequence, used) WHERE used > coalesce(pg_sequence_last_value(sequence), 0) $$;

-- Whether the sequence of job ids is unused, or may have gone back with a restore or a fail-over (CX-12). The timeline is kept in
-- a sequence too, so that serializable transactions do not conflict over it.
CREATE OR REPLACE FUNCTION {schema}.job_ids_are_stale() RETURNS boolean LANGUAGE plpgsql
AS $$
BEGIN
    -- A session that has marked ids has asked before.
    RETURN pg_sequence_last_value('{schema}.job_id') IS NULL OR {schema}.remembered('esker.mark_' || '{schema}.jobs'::regclass::oid::text) = 0
        AND pg_sequence_last_value('{schema}.job_id_timeline') <> {schema}.timeline();
END $$;

-- Moves a stale sequence of job ids to the mark, or past all lost ids. The lock keeps a slow caller from setting it back.
-- The rollback of the block releases that lock at once, and does not undo the move.
CREATE OR REPLACE FUNCTION {schema}.resume_job_ids() RETURNS void LANGUAGE plpgsql
SECURITY DEFINER SET search_path = pg_catalog, pg_temp
AS $$
BEGIN
    PERFORM pg_advisory_xact_lock(hashtextextended('{schema}.job_id', 1));
    PERFORM {schema}.advance_sequence('{schema}.job_id', {schema}.last_job_id());
    IF pg_sequence_last_value('{schema}.job_id_timeline') <> {schema}.timeline() THEN
        PERFORM setval('{schema}.job_id', {schema}.resumed({schema}.last_job_id()));
        PERFORM setval('{schema}.job_id_timeline', {schema}.timeline());
    END IF;
    RAISE SQLSTATE 'ESK01';
EXCEPTION WHEN SQLSTATE 'ESK01' THEN
    RETURN;
END $$;

-- Deletes all marks below the greatest. At a stricter isolation level, that could fail the transaction.
CREATE OR REPLACE FUNCTION {schema}.prune_job_id_marks() RETURNS void LANGUAGE plpgsql
SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off
AS $$
BEGIN
    IF current_setting('transaction_isolation') = 'read committed' THEN
        DELETE FROM {schema}.job_id_marks m WHERE m.ctid = ANY (ARRAY(
            SELECT o.ctid FROM {schema}.job_id_marks o WHERE o.id < {schema}.job_id_mark()
            FOR UPDATE SKIP LOCKED));
    END IF;
END $$;

-- Returns a mark at or above the sequence that is committed or this transaction's own. It adds one if needed.
CREATE OR REPLACE FUNCTION {schema}.mark_job_ids() RETURNS bigint LANGUAGE plpgsql
SECURITY DEFINER SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
    used bigint := pg_sequence_last_value('{schema}.job_id');
    mark bigint := 0;
BEGIN
    -- Two serializable transactions that both read and add marks would conflict, so those only add.
    IF current_setting('transaction_isolation') <> 'serializable' THEN
        mark := {schema}.job_id_mark();
    END IF;

    IF mark < used THEN
        mark := {schema}.after(used, 1000);
        INSERT INTO {schema}.job_id_marks (id) VALUES (mark);
        PERFORM {schema}.prune_job_id_marks();
    END IF;
    RETURN mark;
END $$;

CREATE OR REPLACE FUNCTION {schema}.before_new_jobs() RETURNS trigger LANGUAGE plpgsql
AS $$
BEGIN
    IF {schema}.job_ids_are_stale() THEN
        PERFORM {schema}.resume_job_ids();
    END IF;
    RETURN NULL;
END $$;

-- The session caches its mark in a setting, so most enqueues read no table. A rollback undoes the setting
-- along with the mark.
CREATE OR REPLACE FUNCTION {schema}.after_new_jobs() RETURNS trigger LANGUAGE plpgsql
AS $$
BEGIN
    IF pg_sequence_last_value('{schema}.job_id') > {schema}.remembered('esker.mark_' || TG_RELID::text) THEN
        PERFORM set_config('esker.mark_' || TG_RELID::text, {schema}.mark_job_ids()::text, false);
    END IF;
    RETURN NULL;
END $$;

-- Moves the sequence that the trigger names past the id of a row that came from elsewhere.
CREATE OR REPLACE FUNCTION {schema}.follow_id() RETURNS trigger LANGUAGE plpgsql
AS $$
BEGIN
    PERFORM {schema}.advance_sequence(TG_ARGV[0]::regclass, NEW.id);
    RETURN NULL;
END $$;

DO $$
BEGIN
    IF {schema}.lacks_trigger('{schema}.jobs', 'jobs_mark_ids') THEN
        CREATE TRIGGER jobs_resume_ids BEFORE INSERT ON {schema}.jobs
            FOR EACH STATEMENT EXECUTE FUNCTION {schema}.before_new_jobs();
        CREATE TRIGGER jobs_mark_ids AFTER INSERT ON {schema}.jobs
            FOR EACH STATEMENT EXECUTE FUNCTION {schema}.after_new_jobs();
        ALTER TABLE {schema}.jobs ENABLE ALWAYS TRIGGER jobs_resume_ids, ENABLE ALWAYS TRIGGER jobs_mark_ids;

        -- The marks of `jobs_mark_ids` move nothing. All others do: those of replication, copies and restores.
        CREATE TRIGGER job_id_marks_follow AFTER INSERT ON {schema}.job_id_marks
            FOR EACH ROW WHEN (pg_trigger_depth() = 0) EXECUTE FUNCTION {schema}.follow_id('{schema}.job_id');
        ALTER TABLE {schema}.job_id_marks ENABLE ALWAYS TRIGGER job_id_marks_follow;

        -- The ids in these two tables matter only while their rows exist, so they need no marks.
        CREATE TRIGGER unsettled_keys_follow AFTER INSERT ON {schema}.unsettled_keys
            FOR EACH ROW EXECUTE FUNCTION {schema}.follow_id('{schema}.unsettled_keys_id_seq');
        ALTER TABLE {schema}.unsettled_keys ENABLE REPLICA TRIGGER unsettled_keys_follow;
        CREATE TRIGGER late_events_follow AFTER INSERT ON {schema}.late_events
            FOR EACH ROW EXECUTE FUNCTION {schema}.follow_id('{schema}.late_events_id_seq');
        ALTER TABLE {schema}.late_events ENABLE REPLICA TRIGGER late_events_follow;
    END IF;
END $$;

-- The counters that are below a number in use. `stream` is set for the offsets of a stream.
CREATE OR REPLACE FUNCTION {schema}.lagging_counters()
RETURNS TABLE (counter text, stream text, value bigint, used bigint) LANGUAGE sql STABLE SET jit = off
AS $$
    WITH newest_job (id) AS (SELECT greatest(
        (SELECT max(id) FROM {schema}.jobs), (SELECT max(id) FROM {schema}.dead_jobs),
        (SELECT max(id) FROM {schema}.done_jobs), (SELECT max(job_id) FROM {schema}.job_steps),
        (SELECT max(child_id) FROM {schema}.job_children), (SELECT max(job_id) FROM {schema}.job_reports),
        (SELECT max(job_id) FROM {schema}.stream_events)))
    SELECT * FROM (
        SELECT 'job ids', NULL, {schema}.last_job_id(), id FROM newest_job
        UNION ALL SELECT 'replicated job ids', NULL, {schema}.job_id_mark(), id FROM newest_job
        UNION ALL SELECT 'unsettled keys', NULL,
            coalesce(pg_sequence_last_value('{schema}.unsettled_keys_id_seq'), 0), max(id)
            FROM {schema}.unsettled_keys
        UNION ALL SELECT 'late events', NULL,
            coalesce(pg_sequence_last_value('{schema}.late_events_id_seq'), 0), max(id)
            FROM {schema}.late_events
        UNION ALL SELECT 'offsets', s.name, s.last_offset,
            (SELECT max(e.event_offset) FROM {schema}.stream_events e WHERE e.stream = s.name)
            FROM {schema}.streams s
    ) AS c (counter, stream, value, used) WHERE c.value < c.used
$$;

-- Moves the lagging counters forward, and returns them as they were.
CREATE OR REPLACE FUNCTION {schema}.repair_counters()
RETURNS TABLE (counter text, stream text, value bigint, used bigint) LANGUAGE plpgsql
AS $$
BEGIN
    FOR counter, stream, value, used IN SELECT * FROM {schema}.lagging_counters() LOOP
        CASE counter
        WHEN 'job ids', 'replicated job ids' THEN
            INSERT INTO {schema}.job_id_marks (id)
                VALUES (greatest(used, {schema}.job_id_mark(), {schema}.last_job_id()));
        WHEN 'unsettled keys' THEN
            PERFORM {schema}.advance_sequence('{schema}.unsettled_keys_id_seq', used);
        WHEN 'late events' THEN
            PERFORM {schema}.advance_sequence('{schema}.late_events_id_seq', used);
        WHEN 'offsets' THEN
            UPDATE {schema}.streams s SET last_offset = used WHERE s.name = stream AND s.last_offset < used;
        END CASE;
        RETURN NEXT;
    END LOOP;
END $$;

-- An upgrade marks the ids that older tables have used. Those may be a logical copy already.
DO $$
BEGIN
    INSERT INTO {schema}.job_id_marks (id)
        SELECT {schema}.last_job_id() WHERE {schema}.last_job_id() > {schema}.job_id_mark();
    PERFORM {schema}.repair_counters();
END $$;
