-- additive

-- The functions `enqueue_or_find_job`, `note_repeats` and `noted_repeats` are new.
