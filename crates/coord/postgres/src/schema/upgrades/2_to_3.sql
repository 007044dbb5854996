-- Events can be published before the end of a transaction, and keep the time of their call.
DROP FUNCTION IF EXISTS {schema}.publish;
