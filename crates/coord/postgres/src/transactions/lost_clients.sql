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
