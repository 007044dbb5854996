-- Fails unless a name or a key is allowed (CX-06).
CREATE VIEW esker_check_name (name, is_key) AS SELECT NULL, NULL WHERE false;
CREATE TRIGGER esker_check_name_insert INSTEAD OF INSERT ON esker_check_name
BEGIN
    SELECT RAISE(ABORT, 'a name or key must be text, and it must not be blank')
        WHERE typeof(NEW.name) <> 'text' OR trim(NEW.name, char(32, 160, 5760, 8192, 8193, 8194, 8195, 8196, 8197, 8198,
            8199, 8200, 8201, 8202, 8232, 8233, 8239, 8287, 12288)) = '';
    SELECT RAISE(ABORT, 'a name must not be longer than 200 bytes, nor a key longer than 2048 bytes')
        WHERE length(CAST(NEW.name AS BLOB)) > iif(NEW.is_key, 2048, 200);
    SELECT RAISE(ABORT, 'a name or key must not contain control characters')
        WHERE instr(CAST(NEW.name AS BLOB), x'00') > 0
            OR NEW.name GLOB '*[' || char(1) || '-' || char(31) || char(127) || '-' || char(159) || ']*';
    SELECT RAISE(ABORT, 'a name or key must not begin with "__alkstore_"')
        WHERE substr(NEW.name, 1, 11) = '__alkstore_';
END;
