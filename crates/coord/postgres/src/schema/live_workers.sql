-- Names the live workers (DB-67). It runs before an upgrade, so it reads the registry as older releases wrote it.
SELECT format('the worker %s on %s, which counts as alive for %s s more if it has crashed',
    description::json ->> 'name', coalesce(description::json ->> 'host', 'an unknown host'), 91 - age_s)
FROM (SELECT description, floor(date_part('epoch', clock_timestamp()))::bigint - seen_at AS age_s FROM {schema}.workers) w
WHERE abs(age_s) <= 90 ORDER BY 1
