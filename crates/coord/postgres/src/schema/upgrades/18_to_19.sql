-- additive

-- The functions `enqueue_or_find_job`, `note_repeats` and `noted_repeats` are new.

-- This one returns the ids of the jobs that died instead of their number. Only other functions call it.
DROP FUNCTION IF EXISTS {schema}.expire_claims;
