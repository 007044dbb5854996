-- additive

-- The functions `job_status`, `jobs_with_steps` and `save_steps` are new.
