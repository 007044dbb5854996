-- The views that keep the limits of tenants (CQ-16). Whoever adds a job with a tenant settles the tenant.

-- Decides which jobs with a tenant and a limit can be claimed. Those that are claimed or have their turn come first, and the others
-- by their start. The jobs beyond the limit have the state `waiting`.
CREATE VIEW esker_settle_tenant (key_space, tenant, tenant_limit) AS SELECT NULL, NULL, NULL WHERE false;
CREATE TRIGGER esker_settle_tenant_insert INSTEAD OF INSERT ON esker_settle_tenant
BEGIN
    UPDATE esker_job_keys SET tenant_waits = NOT tenant_waits WHERE job_id IN (SELECT job_id FROM (
        SELECT job_id, is_free, tenant_waits, row_number() OVER (ORDER BY is_free, run_at, job_id) <= NEW.tenant_limit AS fits FROM (
            SELECT job_id, k.run_at, tenant_waits, token IS NULL AND turn <= 0 AS is_free
                FROM esker_job_keys k INDEXED BY esker_job_keys_tenant CROSS JOIN esker_jobs ON id = job_id
                WHERE tenant = NEW.tenant AND key_space = NEW.key_space AND tenant_limit = NEW.tenant_limit AND tenant_waits = 0
            UNION ALL SELECT * FROM (SELECT job_id, run_at, tenant_waits, true FROM esker_job_keys INDEXED BY esker_job_keys_tenant
                WHERE tenant = NEW.tenant AND key_space = NEW.key_space AND tenant_limit = NEW.tenant_limit AND tenant_waits = 1
                ORDER BY run_at, job_id LIMIT NEW.tenant_limit)))
        WHERE is_free AND tenant_waits = fits);
END;

CREATE TRIGGER esker_job_keys_move_in_tenant AFTER UPDATE OF tenant_waits ON esker_job_keys WHEN NEW.tenant_waits <> OLD.tenant_waits
BEGIN
    UPDATE esker_jobs SET state = iif(NEW.tenant_waits, 'waiting', 'pending') WHERE id = NEW.job_id;
    INSERT INTO esker_wakes (origin, channel) SELECT 0, '__alkstore_queue:' || name FROM esker_queues WHERE id = NEW.queue_id;
END;

CREATE TRIGGER esker_job_keys_leave_tenant AFTER DELETE ON esker_job_keys WHEN OLD.tenant_waits IS NOT NULL
BEGIN
    INSERT INTO esker_settle_tenant VALUES (OLD.key_space, OLD.tenant, OLD.tenant_limit);
END;

-- A job whose claim has ended, or whose start has moved, gets in line again if it has a tenant.
CREATE VIEW esker_rejoin_tenant (id) AS SELECT NULL WHERE false;
CREATE TRIGGER esker_rejoin_tenant_insert INSTEAD OF INSERT ON esker_rejoin_tenant
WHEN (SELECT tenant IS NOT NULL FROM esker_job_keys WHERE job_id = NEW.id)
BEGIN
    UPDATE esker_jobs SET turn = -(turn <> 0) WHERE id = NEW.id;
    UPDATE esker_job_keys SET has_turn = 0, run_at = (SELECT run_at FROM esker_jobs WHERE id = NEW.id) WHERE job_id = NEW.id;
    INSERT INTO esker_settle_tenant SELECT key_space, tenant, tenant_limit FROM esker_job_keys WHERE job_id = NEW.id;
END;
