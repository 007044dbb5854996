-- Lets the timeline change with a restore too (DB-12). A dump comes back in another table or transaction, and so in another place.

CREATE FUNCTION {schema}.place(of_table oid, of_transaction xid) RETURNS int LANGUAGE sql IMMUTABLE
AS $$ SELECT hashtext(of_table::text || ' ' || of_transaction::text) $$;

CREATE TABLE {schema}.history (
    one boolean PRIMARY KEY DEFAULT true CHECK (one),
    -- The place in which this row was written.
    place int NOT NULL,
    salt int NOT NULL
);
INSERT INTO {schema}.history VALUES (true, {schema}.place('{schema}.history'::regclass, pg_current_xact_id()::xid), 0);
GRANT SELECT ON {schema}.history TO PUBLIC;

-- A number that changes with each promotion and each restore. It is null on a standby.
CREATE OR REPLACE FUNCTION {schema}.timeline() RETURNS int LANGUAGE plpgsql STABLE AS $$
DECLARE
    own int;
BEGIN
    SELECT h.salt # h.place # {schema}.place(h.tableoid, h.xmin) INTO STRICT own FROM {schema}.history h WHERE h.one;
    RETURN own # ('x' || left(pg_walfile_name('0/1'), 8))::bit(32)::int;
EXCEPTION
    WHEN object_not_in_prerequisite_state THEN RETURN NULL;
    -- The server has no WAL files.
    WHEN feature_not_supported OR insufficient_privilege OR undefined_function THEN RETURN own # 1;
    WHEN no_data_found OR undefined_table THEN
        RAISE 'the store is incomplete: wait until its restore has ended' USING ERRCODE = 'object_not_in_prerequisite_state';
END $$;

-- Lets all counters jump, because the store has gone back.
CREATE FUNCTION {schema}.rewind() RETURNS void LANGUAGE sql
AS $$ UPDATE {schema}.history SET place = {schema}.place(tableoid, pg_current_xact_id()::xid), salt = hashtext(gen_random_uuid()::text) $$;

-- A commit is visible before a standby has it if its wait was cancelled. Whoever acknowledges it later must wait too, by locking a
-- row (DB-27).
CREATE FUNCTION {schema}.waits_for_standby() RETURNS boolean LANGUAGE sql STABLE
AS $$ SELECT current_setting('synchronous_standby_names') <> '' AND current_setting('transaction_read_only') = 'off' $$;
