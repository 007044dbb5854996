-- Lets the server end this transaction within 30 seconds if its client's host dies (CJ-61). The transaction has locked a job
-- or a consumer, which no other worker can take over. A host that lives answers the keepalives, however long the transaction is idle.
--
-- Keepalives pause while an answer is unacknowledged, and `tcp_user_timeout` covers that case. Other systems than Linux would
-- log each attempt to set it.
CREATE OR REPLACE FUNCTION {schema}.watch_client() RETURNS void LANGUAGE plpgsql VOLATILE
AS $$
BEGIN
    IF current_setting('tcp_keepalives_idle')::int NOT BETWEEN 1 AND 10 THEN
        SET LOCAL tcp_keepalives_idle = 10;
    END IF;
    IF current_setting('tcp_keepalives_interval')::int NOT BETWEEN 1 AND 2 THEN
        SET LOCAL tcp_keepalives_interval = 2;
    END IF;
    IF current_setting('tcp_user_timeout') = '0' AND version() LIKE '%linux%' THEN
        SET LOCAL tcp_user_timeout = 30000;
    END IF;
END $$;

-- Like `watch_client`, before these jobs are acknowledged. A frozen worker then blocks them no longer than a claim would. Returns
-- its argument.
CREATE OR REPLACE FUNCTION {schema}.watch_acknowledger(jobs bigint[]) RETURNS bigint[] LANGUAGE plpgsql VOLATILE
AS $$
DECLARE
    limit_s bigint := (SELECT least(j.visibility_timeout_s, 2147483) FROM {schema}.live_job(jobs[1]) j WHERE j.id IS NOT NULL);
BEGIN
    PERFORM {schema}.watch_client();
    IF date_part('epoch', current_setting('idle_in_transaction_session_timeout')::interval) NOT BETWEEN 0.001 AND limit_s AND limit_s > 0 THEN
        PERFORM set_config('idle_in_transaction_session_timeout', limit_s || 's', true);
    END IF;
    RETURN jobs;
END $$;
