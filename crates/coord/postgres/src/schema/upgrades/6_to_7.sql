-- An enqueue finds the setting of its queue without sorting.
DROP INDEX {schema}.queues_name;
CREATE INDEX queues_name ON {schema}.queues (name, keeps_journal);
