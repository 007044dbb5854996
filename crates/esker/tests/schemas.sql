-- A line for each thing that defines the schema `esker`.
WITH relations AS (SELECT * FROM pg_class WHERE relnamespace = 'esker'::regnamespace)
SELECT concat_ws(' ', 'column', r.relname, row_number() OVER (PARTITION BY r.oid ORDER BY a.attnum), a.attname,
        format_type(a.atttypid, a.atttypmod), a.attcollation::regcollation, a.attnotnull, a.attidentity, a.attstorage,
        a.attcompression, pg_get_expr(d.adbin, d.adrelid))
    FROM relations r JOIN pg_attribute a ON a.attrelid = r.oid AND a.attnum > 0 AND NOT a.attisdropped
    LEFT JOIN pg_attrdef d ON d.adrelid = r.oid AND d.adnum = a.attnum
    WHERE r.relkind IN ('r', 'c', 'v')
UNION ALL SELECT concat_ws(' ', 'relation', r.relkind, r.relname, r.relpersistence, r.relreplident,
        (SELECT string_agg(o, ' ' ORDER BY o) FROM unnest(r.reloptions) o),
        (SELECT string_agg('toast.' || o, ' ' ORDER BY o) FROM unnest(t.reloptions) o))
    FROM relations r LEFT JOIN pg_class t ON t.oid = r.reltoastrelid
UNION ALL SELECT pg_get_indexdef(oid) FROM relations WHERE relkind = 'i'
UNION ALL SELECT concat_ws(' ', pg_get_triggerdef(t.oid), t.tgenabled)
    FROM relations r JOIN pg_trigger t ON t.tgrelid = r.oid WHERE NOT t.tgisinternal
-- Only PostgreSQL 18 lists NOT NULL as a constraint, under a name that a renamed table keeps.
UNION ALL SELECT concat_ws(' ', conrelid::regclass, conname, pg_get_constraintdef(oid)) FROM pg_constraint
    WHERE connamespace = 'esker'::regnamespace AND contype <> 'n'
UNION ALL SELECT concat_ws(' ', 'domain', typname, format_type(typbasetype, typtypmod)) FROM pg_type
    WHERE typnamespace = 'esker'::regnamespace AND typtype = 'd'
UNION ALL SELECT pg_get_functiondef(oid) FROM pg_proc WHERE pronamespace = 'esker'::regnamespace
UNION ALL SELECT component || ' ' || version FROM esker.schema WHERE component LIKE 'coord%'
