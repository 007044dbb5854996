-- The jobs have no triggers any more, and a single claim returns one value. Older schemas have none of these.
DROP FUNCTION IF EXISTS {schema}.note_change(), {schema}.leave_key() CASCADE;
DROP FUNCTION IF EXISTS {schema}.claim_first;

-- A commit settles its serial keys.
CREATE UNLOGGED TABLE {schema}.changed_keys (
    transaction_id xid8 NOT NULL DEFAULT pg_current_xact_id(),
    queue text COLLATE "C" NOT NULL,
    serial_key text COLLATE "C" NOT NULL,
    serial_limit bigint NOT NULL
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000);
CREATE INDEX changed_keys_transaction ON {schema}.changed_keys (transaction_id);
