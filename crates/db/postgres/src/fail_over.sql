-- A promoted standby may lack the last commits, whose offsets and fences readers have already seen. So each counter keeps the
-- timeline on which it last grew, and jumps ahead before it grows on another (DB-12).

-- The value at which a counter resumes: the time in microseconds. No counter grows as fast as that, so it is above every lost
-- value, even after several fail-overs. JavaScript can still hold it exactly.
CREATE FUNCTION {schema}.resumed(counter bigint) RETURNS bigint LANGUAGE sql STABLE
AS $$ SELECT greatest(counter + 1, (date_part('epoch', statement_timestamp()) * 1e6)::bigint) $$;
