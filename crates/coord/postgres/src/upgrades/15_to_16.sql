-- additive

-- There is a new function, `job_status`.
