-- The holder of the oldest snapshot. $1 is the time of a test's clock, or null.
WITH holders (kind, holder, horizon, is_writer, began, description, remedy) AS (
    -- A reader holds back only its own database. An open writer holds back the snapshots of all databases.
    -- Every role sees these columns, except for `xact_start` of other roles' sessions.
    SELECT 'session', pid::text, horizon, is_writer, xact_start,
        format('session %s (%s)', pid, concat_ws(', ', 'role ' || usename, 'database ' || datname,
            'application ' || nullif(application_name, ''))),
        format('let it finish, or have its role or an administrator run `SELECT pg_terminate_backend(%s)`',
            pid)
    FROM pg_stat_activity,
        LATERAL (VALUES (backend_xid, true), (backend_xmin, false)) AS held (horizon, is_writer)
    WHERE (is_writer OR datname = current_database())
        AND pid <> pg_backend_pid()
        -- Vacuums ignore each other's snapshots.
        AND pid NOT IN (SELECT pid FROM pg_stat_progress_vacuum)
    UNION ALL
    SELECT 'standby', pid::text, backend_xmin, false, NULL,
        format('the standby %L (session %s)', application_name, pid),
        'end the long transaction on that standby'
    FROM pg_stat_replication
    -- A sender for logical replication has a database, and counts as a session.
    WHERE pid IN (SELECT pid FROM pg_stat_activity WHERE datid IS NULL)
    UNION ALL
    -- A slot's `catalog_xmin` holds back only the system catalogs.
    SELECT 'slot', slot_name::text, xmin, false, NULL,
        format('the replication slot %L', slot_name),
        CASE WHEN active THEN 'end the long transaction on the standby that uses this slot'
        ELSE format('start its standby; if that is gone for good, run `SELECT pg_drop_replication_slot(%L)`',
            slot_name) END
    FROM pg_replication_slots
    UNION ALL
    SELECT 'prepared', gid, transaction, true, prepared,
        format('the prepared transaction %L', gid),
        format('if its transaction manager has lost it, run `COMMIT PREPARED %1$L` or '
            '`ROLLBACK PREPARED %1$L` as %2$s in the database %3$s', gid, owner, database)
    FROM pg_prepared_xacts
)
SELECT kind, holder, description, remedy, age(horizon)::bigint AS transactions,
    (coalesce($1, floor(extract(epoch FROM now()))) - floor(extract(epoch FROM began)))::bigint AS seconds
FROM holders
WHERE horizon IS NOT NULL
-- Every later snapshot is as old as an open writer, which is the cause.
ORDER BY transactions DESC, is_writer DESC, began
LIMIT 1
