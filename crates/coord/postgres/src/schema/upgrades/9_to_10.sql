-- The timeline on which each counter last grew (CX-12). A new row gets the store's first one, because a row with its name may
-- have been lost since. `resumed_at` is the offset to which a stream last jumped.
DO $$
DECLARE
    column_ text := format('ADD timeline int NOT NULL DEFAULT %s', coalesce({schema}.timeline(), 1));
BEGIN
    EXECUTE 'ALTER TABLE {schema}.streams ADD resumed_at bigint NOT NULL DEFAULT 0, ' || column_;
    EXECUTE 'ALTER TABLE {schema}.locks ' || column_;
END $$;
