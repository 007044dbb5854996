-- additive

-- The crash that was stored with the end of the job's previous claim: 'process' or 'worker' (CJ-21).
ALTER TABLE {schema}.jobs ADD COLUMN crash text;

-- Their new arguments have defaults, so the calls of older programs keep working.
DROP FUNCTION IF EXISTS {schema}.end_claim(bigint, text, bigint, bigint, text, text, text, bigint);
DROP FUNCTION IF EXISTS {schema}.revive(bigint, text, bigint);

-- Older workers wrote the note of a redrive only when they replayed the job. They took a first attempt that
-- already had an error for a redrive, so the jobs that are before or in such an attempt get their notes here.
-- The function `note_redrives` does not exist yet.
INSERT INTO {schema}.job_steps (job_id, name, created_at, answered_at, value, begin_order)
    SELECT s.job_id, left(s.name, -length('(fatal)')) || '(redriven)', now_s, now_s, s.value,
        (SELECT max(greatest(o.begin_order, o.answer_order, 0)) + 1
            FROM {schema}.job_steps o WHERE o.job_id = s.job_id)
    FROM {schema}.job_steps s JOIN {schema}.jobs j ON j.id = s.job_id,
        (SELECT floor(date_part('epoch', now()))::bigint AS now_s) clock
    WHERE j.last_error IS NOT NULL AND j.attempts = CASE WHEN j.token IS NULL THEN 0 ELSE 1 END
        AND right(s.name, 8) = ' (fatal)' AND s.value = 'true'
        AND s.answer_order IS NULL AND s.signal_order IS NULL
    ON CONFLICT DO NOTHING;
