-- One row, or none. Relays forget the index rows that they remember when its number changes. The server empties the table after a crash
-- and at a fail-over, which may both lose commits.
CREATE UNLOGGED TABLE {schema}.event_era (
    one boolean PRIMARY KEY DEFAULT true CHECK (one),
    number bigint NOT NULL DEFAULT hashtextextended(gen_random_uuid()::text, 0)
);
INSERT INTO {schema}.event_era DEFAULT VALUES;
