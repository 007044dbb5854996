-- From 0.1.4 to 0.2.0.

DELETE FROM esker_schema WHERE component = 'coord newest';

DROP TRIGGER IF EXISTS esker_job_steps_forget_redrive;
DROP TRIGGER IF EXISTS esker_ack_job_end_key;

-- 0.1.1 changed a setting without clearing its owners, so a declaration whose value is not in effect has ended.
-- A null in a patch removes its member.
UPDATE esker_queue_settings SET gate = json_patch(gate, json_object('settings', json_object('owners', json((
        SELECT json_group_object(key, NULL) FROM json_each(gate, '$.settings.owners') WHERE CASE key
            WHEN 'rate' THEN json_extract(value, '$.value.jobs', '$.value.seconds')
                IS NOT json_extract(gate, '$.settings.rate.jobs', '$.settings.rate.seconds')
            ELSE json_extract(value, '$.value')
                IS NOT json_extract(gate, '$.settings.' || key || iif(key GLOB 'keep_*', '_s', '')) END)))))
    WHERE iif(json_valid(gate), json_type(gate, '$.settings.owners'), NULL) = 'object';

-- 0.1.2 declared a setting without clearing its override.
UPDATE esker_queue_settings SET gate = json_patch(gate, json_object('settings', json_object('overridden', json((
        SELECT json_group_object(key, NULL) FROM json_each(gate, '$.settings.owners'))))))
    WHERE iif(json_valid(gate), json_type(gate, '$.settings.overridden'), NULL) = 'object';
