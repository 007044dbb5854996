
-- The lines in which the waiters for locks take turns (CL-05). Whoever changes a line first locks the row of its lock. So
-- tickets are unique, and a release sees every waiter that has found the lock held.

-- Takes a free lock if it is the waiter's turn, and otherwise keeps the waiter in the line. The first three results are those of
-- `try_lock`, or null if the lock is free but reserved for others. `wakes` is true if the caller must wake the line.
CREATE OR REPLACE FUNCTION {schema}.request_lock(
    given_now bigint, lock_name text, new_owner text, lock_ttl bigint, waiter_id bigint, overtakes_after bigint,
    waiter_ttl bigint, most_ahead bigint, most_pruned bigint,
    OUT held_fence bigint, OUT held_until bigint, OUT wait_ms bigint, OUT last_fence bigint, OUT ahead bigint, OUT wakes boolean
) LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    exact double precision;
    now_s bigint;
    found_lock {schema}.locks;
    entry {schema}.lock_waiters;
    is_free boolean;
BEGIN
    wakes := false;
    -- A request that changes nothing only reads. One that joins the line reads again, because it may have waited for a release.
    FOR pass IN 1 .. 2 LOOP
        SELECT * INTO found_lock FROM {schema}.locks l WHERE l.name = lock_name;
        exact := {schema}.exact_clock(given_now);
        now_s := coalesce(given_now, floor(exact)::bigint);
        is_free := found_lock.owner IS NULL OR found_lock.expires_at <= now_s;
        last_fence := found_lock.fence;
        held_until := CASE WHEN NOT is_free THEN found_lock.expires_at END;
        wait_ms := CASE WHEN NOT is_free THEN {schema}.wait_ms(held_until, exact) END;

        SELECT * INTO entry FROM {schema}.lock_waiters w WHERE w.name = lock_name AND w.waiter = waiter_id;
        SELECT count(*) INTO ahead FROM (
            SELECT FROM {schema}.lock_waiters w
            WHERE w.name = lock_name AND w.ticket < coalesce(entry.ticket, 9223372036854775807) AND NOT w.is_absent AND w.expires_at > now_s
            ORDER BY w.ticket LIMIT most_ahead) earlier;

        -- `try_lock` also answers the holder itself, and cuts a lock after the clock was set back (CX-14).
        IF (CASE WHEN is_free THEN ahead = 0 OR last_fence = overtakes_after
            ELSE found_lock.owner = new_owner OR found_lock.expires_at > {schema}.after({schema}.after(now_s, found_lock.ttl), 2) END) THEN
            SELECT t.held_fence, t.held_until, t.wait_ms INTO held_fence, held_until, wait_ms
                FROM {schema}.try_lock(given_now, lock_name, new_owner, lock_ttl) t;
        END IF;

        IF held_fence IS NOT NULL THEN
            IF entry.ticket IS NOT NULL THEN
                DELETE FROM {schema}.lock_waiters w WHERE w.name = lock_name AND w.waiter = waiter_id;
            END IF;
            wakes := is_free AND ahead > 0;
            IF wakes THEN
                UPDATE {schema}.lock_waiters w SET is_absent = true WHERE w.name = lock_name AND w.expires_at > now_s;
            END IF;
            RETURN;
        END IF;
        EXIT WHEN pass = 2 OR (NOT entry.is_absent AND entry.expires_at > {schema}.after(now_s, waiter_ttl / 2));

        PERFORM FROM {schema}.locks l WHERE l.name = lock_name FOR NO KEY UPDATE;
        INSERT INTO {schema}.lock_waiters (name, waiter, ticket, expires_at, is_absent)
            SELECT lock_name, waiter_id, coalesce(max(w.ticket), 0) + 1, {schema}.after(now_s, waiter_ttl), false
            FROM {schema}.lock_waiters w WHERE w.name = lock_name
            ON CONFLICT (name, waiter) DO UPDATE SET expires_at = excluded.expires_at, is_absent = false;
        DELETE FROM {schema}.lock_waiters w WHERE w.ctid = ANY (ARRAY(
            SELECT e.ctid FROM {schema}.lock_waiters e WHERE e.expires_at <= now_s LIMIT most_pruned FOR UPDATE SKIP LOCKED));
    END LOOP;
END $$;

-- True if a waiter for this lock is present.
CREATE OR REPLACE FUNCTION {schema}.has_lock_waiters(now_s bigint, lock_name text) RETURNS boolean LANGUAGE plpgsql
AS $$
BEGIN
    RETURN EXISTS (SELECT FROM {schema}.lock_waiters w WHERE w.name = lock_name AND NOT w.is_absent AND w.expires_at > now_s);
END $$;

-- Releases a lock that is held under this fence. Returns null if it is not, and otherwise whether the caller must wake the line.
CREATE OR REPLACE FUNCTION {schema}.release_lock(given_now bigint, lock_name text, held_fence bigint) RETURNS boolean
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    now_s bigint := {schema}.clock(given_now);
BEGIN
    UPDATE {schema}.locks l SET owner = NULL
        WHERE l.name = lock_name AND l.fence = held_fence AND l.owner IS NOT NULL AND l.expires_at > now_s;
    RETURN CASE WHEN FOUND THEN {schema}.has_lock_waiters(now_s, lock_name) END;
END $$;

-- Removes a waiter from the line, and releases the lock if `holder` has it. Returns whether the caller must wake the line.
CREATE OR REPLACE FUNCTION {schema}.cancel_lock_request(given_now bigint, lock_name text, waiter_id bigint, holder text)
RETURNS boolean LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    now_s bigint := {schema}.clock(given_now);
    found_lock {schema}.locks;
    is_free boolean;
BEGIN
    SELECT * INTO found_lock FROM {schema}.locks l WHERE l.name = lock_name FOR NO KEY UPDATE;
    DELETE FROM {schema}.lock_waiters w WHERE w.name = lock_name AND w.waiter = waiter_id;
    is_free := FOUND AND (found_lock.owner IS NULL OR found_lock.expires_at <= now_s);

    IF found_lock.owner = holder THEN
        UPDATE {schema}.locks l SET owner = NULL WHERE l.name = lock_name;
        is_free := true;
    END IF;
    RETURN is_free AND {schema}.has_lock_waiters(now_s, lock_name);
END $$;

-- The held locks, without reading the rows of released ones.
CREATE OR REPLACE FUNCTION {schema}.held_locks(given_now bigint)
RETURNS TABLE (name text, owner text, fence bigint, expires_in_s bigint) LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    now_s bigint := {schema}.clock(given_now);
BEGIN
    RETURN QUERY SELECT l.name, l.owner, l.fence, l.expires_at - now_s FROM {schema}.locks l
        WHERE l.owner IS NOT NULL AND l.expires_at > now_s;
END $$;
