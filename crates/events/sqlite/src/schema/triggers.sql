-- Offsets jump when the store has gone back (STORE-L05).
CREATE TRIGGER esker_events_jump AFTER UPDATE OF jumped_to ON esker_history
BEGIN
    INSERT INTO sqlite_sequence (name, seq) SELECT 'esker_events', 0
        WHERE NOT EXISTS (SELECT 1 FROM sqlite_sequence WHERE name = 'esker_events');
    INSERT OR REPLACE INTO esker_event_forks
        SELECT seq, max(seq + NEW.step, NEW.jumped_to) FROM sqlite_sequence WHERE name = 'esker_events';
    UPDATE sqlite_sequence SET seq = max(seq + NEW.step, NEW.jumped_to) WHERE name = 'esker_events';
    INSERT INTO esker_wakes (origin, channel) VALUES (0, '__alkstore_events');
END;
