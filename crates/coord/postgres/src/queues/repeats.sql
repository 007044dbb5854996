-- Which jobs of an enqueue were repeats (CJ-40). The functions that enqueue return only ids, so one that
-- has met a repeat leaves a flag for each of its jobs in a setting of the transaction.

CREATE OR REPLACE FUNCTION {schema}.note_repeats(flags boolean[]) RETURNS text LANGUAGE sql
AS $$ SELECT set_config('esker.repeats', coalesce(flags::text, ''), true) $$;

-- Null if there was no repeat. A transaction that enqueues more than once must clear the flags in between.
CREATE OR REPLACE FUNCTION {schema}.noted_repeats() RETURNS boolean[] LANGUAGE sql
AS $$ SELECT nullif(current_setting('esker.repeats', true), '')::boolean[] $$;

CREATE OR REPLACE FUNCTION {schema}.enqueue_or_find_job(
    queue text, payload text, options jsonb, given_now bigint DEFAULT NULL, OUT id bigint, OUT is_repeat boolean
) LANGUAGE plpgsql
AS $$
BEGIN
    PERFORM {schema}.note_repeats(NULL);
    id := {schema}.enqueue_job_with(queue, payload, options, given_now);
    is_repeat := {schema}.noted_repeats() IS NOT NULL;
END $$;
