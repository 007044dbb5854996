-- Publishing many events in one call (CS-24).

-- Checks a batch of events, and returns their keys as the tables have them.
CREATE OR REPLACE FUNCTION {schema}.checked_keys(stream text, payloads bytea[], keys text[]) RETURNS text[]
LANGUAGE plpgsql STABLE
AS $$
BEGIN
    PERFORM {schema}.check_name('stream', stream);
    IF payloads IS NULL OR EXISTS (SELECT FROM unnest(payloads) p WHERE p IS NULL) THEN
        PERFORM {schema}.check_payload(NULL);
    END IF;
    IF keys IS NULL THEN
        RETURN NULL;
    END IF;

    IF cardinality(keys) <> cardinality(payloads) THEN
        RAISE EXCEPTION 'a list of keys must have one entry for each payload' USING ERRCODE = 'invalid_parameter_value';
    END IF;
    PERFORM {schema}.check_key(k) FROM unnest(keys) k WHERE octet_length(k) NOT BETWEEN 1 AND 2048;
    RETURN ARRAY(SELECT {schema}.escaped(unnest(keys)));
END $$;

-- Publishes events and returns their offsets in order. The stream's other publishers wait for the end of the transaction.
CREATE OR REPLACE FUNCTION {schema}.publish_events(
    stream text, payloads bytea[], keys text[] DEFAULT NULL, given_now bigint DEFAULT NULL
) RETURNS bigint[] LANGUAGE plpgsql VOLATILE
AS $$
BEGIN
    keys := {schema}.checked_keys(stream, payloads, keys);
    IF cardinality(payloads) = 0 THEN
        RETURN '{}';
    END IF;
    RETURN {schema}.publish_events(given_now, stream, keys, payloads);
END $$;

CREATE OR REPLACE FUNCTION {schema}.publish_events(
    stream text, payloads text[], keys text[] DEFAULT NULL, given_now bigint DEFAULT NULL
) RETURNS bigint[] LANGUAGE plpgsql VOLATILE
AS $$
BEGIN
    RETURN {schema}.publish_events(stream, {schema}.text_payloads(payloads), keys, given_now);
END $$;

-- Publishes events whose offsets the commit assigns, so that nobody waits for the transaction.
CREATE OR REPLACE FUNCTION {schema}.publish_events_at_commit(
    stream text, payloads bytea[], keys text[] DEFAULT NULL, given_now bigint DEFAULT NULL
) RETURNS void LANGUAGE plpgsql VOLATILE
AS $$
BEGIN
    keys := {schema}.checked_keys(stream, payloads, keys);
    IF cardinality(payloads) > 0 THEN
        PERFORM {schema}.publish_events_at_commit(given_now, stream, keys, payloads);
    END IF;
END $$;

CREATE OR REPLACE FUNCTION {schema}.publish_events_at_commit(
    stream text, payloads text[], keys text[] DEFAULT NULL, given_now bigint DEFAULT NULL
) RETURNS void LANGUAGE plpgsql VOLATILE
AS $$
BEGIN
    PERFORM {schema}.publish_events_at_commit(stream, {schema}.text_payloads(payloads), keys, given_now);
END $$;

CREATE OR REPLACE FUNCTION {schema}.text_payloads(payloads text[]) RETURNS bytea[] LANGUAGE plpgsql STABLE STRICT
AS $$
BEGIN
    RETURN ARRAY(SELECT convert_to(unnest(payloads), 'UTF8'));
END $$;
