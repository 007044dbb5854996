-- A lock remembers its length, to which it is cut if the clock is set back.
ALTER TABLE {schema}.locks ADD ttl bigint;
