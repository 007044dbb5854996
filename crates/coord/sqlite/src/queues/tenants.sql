-- The views that keep the limits of tenants (CQ-16). Whoever adds a job with a tenant settles the tenant.

-- Decides which jobs of a tenant can be claimed. Those that are claimed or have their turn come first, and the others by their start. A
-- job has a place if the jobs up to it are no more than each of their limits. The others have the state `waiting`.
CREATE VIEW esker_settle_tenant (queue_id, tenant) AS SELECT NULL, NULL WHERE false;
CREATE TRIGGER esker_settle_tenant_insert INSTEAD OF INSERT ON esker_settle_tenant
BEGIN
    UPDATE esker_job_keys SET tenant_waits = NOT tenant_waits WHERE job_id IN (SELECT job_id FROM (
        SELECT job_id, is_free, tenant_waits, row_number() OVER places <= min(tenant_limit) OVER places AS fits FROM (
            SELECT job_id, k.run_at, tenant_limit, tenant_waits, token IS NULL AND turn = 0 AS is_free
                FROM esker_job_keys k CROSS JOIN esker_jobs ON id = job_id
                WHERE k.queue_id = NEW.queue_id AND tenant_waits = 0 AND tenant = NEW.tenant
            UNION ALL SELECT * FROM (SELECT job_id, run_at, tenant_limit, tenant_waits, true FROM esker_job_keys
                WHERE queue_id = NEW.queue_id AND tenant_waits = 1 AND tenant = NEW.tenant ORDER BY run_at, job_id
                LIMIT ifnull((SELECT tenant_limit FROM esker_job_keys
                    WHERE queue_id = NEW.queue_id AND tenant_waits = 1 AND tenant = NEW.tenant ORDER BY run_at, job_id LIMIT 1), 0)))
        WINDOW places AS (ORDER BY is_free, run_at, job_id))
        WHERE is_free AND tenant_waits = fits);
END;

CREATE TRIGGER esker_job_keys_move_in_tenant AFTER UPDATE OF tenant_waits ON esker_job_keys WHEN NEW.tenant_waits <> OLD.tenant_waits
BEGIN
    UPDATE esker_jobs SET state = iif(NEW.tenant_waits, 'waiting', 'pending') WHERE id = NEW.job_id;
END;

CREATE TRIGGER esker_job_keys_leave_tenant AFTER DELETE ON esker_job_keys WHEN OLD.tenant_waits IS NOT NULL
BEGIN
    INSERT INTO esker_settle_tenant VALUES (OLD.queue_id, OLD.tenant);
END;

-- A job whose claim has ended, or whose start has moved, gets in line again if it has a tenant.
CREATE VIEW esker_rejoin_tenant (id) AS SELECT NULL WHERE false;
CREATE TRIGGER esker_rejoin_tenant_insert INSTEAD OF INSERT ON esker_rejoin_tenant
WHEN (SELECT tenant IS NOT NULL FROM esker_job_keys WHERE job_id = NEW.id)
BEGIN
    UPDATE esker_jobs SET turn = 0 WHERE id = NEW.id;
    UPDATE esker_job_keys SET has_turn = 0, run_at = (SELECT run_at FROM esker_jobs WHERE id = NEW.id) WHERE job_id = NEW.id;
    INSERT INTO esker_settle_tenant SELECT queue_id, tenant FROM esker_job_keys WHERE job_id = NEW.id;
END;
