-- A table in a publication refuses updates unless it has a replica identity (DB-14).
ALTER TABLE {schema}.queues REPLICA IDENTITY FULL;

-- The argument types of `queues/reals.sql`.
CREATE DOMAIN {schema}.real_number AS double precision;
CREATE DOMAIN {schema}.queue_name AS text;
