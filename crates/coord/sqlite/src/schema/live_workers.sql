-- Names the live workers (DB-67). It runs before an upgrade, so it reads the registry as older releases wrote it.
SELECT printf('the worker %s on %s, which counts as alive for %d s more if it has crashed',
    json_extract(description, '$.name'), ifnull(json_extract(description, '$.host'), 'an unknown host'), 91 - age_s)
FROM (SELECT description, CAST(strftime('%s', 'now') AS INTEGER) - seen_at AS age_s FROM esker_workers)
WHERE abs(age_s) <= 90 ORDER BY 1
