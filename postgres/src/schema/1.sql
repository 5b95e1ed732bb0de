-- Version 1: the outbox, the fences, and the functions for applications and for the relay.
<<version_1>>
BEGIN

IF pg_catalog.to_regnamespace('conclave') IS NULL THEN
    -- With IF NOT EXISTS, this would need the privilege CREATE even if the schema exists.
    CREATE SCHEMA conclave;
ELSIF pg_catalog.to_regclass('conclave.outbox') IS NOT NULL
    AND pg_catalog.to_regproc('conclave.relay_backlog') IS NOT NULL THEN
    EXIT version_1;
END IF;

-- One row, whose ID names the relay's lock and queue. The relay draws a new one if it is missing.
CREATE TABLE conclave.installation (
    id uuid PRIMARY KEY DEFAULT gen_random_uuid(),
    single boolean NOT NULL UNIQUE DEFAULT true CHECK (single)
);
INSERT INTO conclave.installation DEFAULT VALUES;

CREATE TABLE conclave.fences (name text PRIMARY KEY, token bigint NOT NULL);

-- The jobs that wait for the relay. Truncating the file after a vacuum would block writers.
CREATE TABLE conclave.outbox (
    -- With a larger cache, a later transaction could draw a lower ID.
    id bigint GENERATED ALWAYS AS IDENTITY (CACHE 1),
    uuid uuid NOT NULL DEFAULT gen_random_uuid(),
    created_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    queue text COLLATE "C" NOT NULL,
    body text NOT NULL,
    -- As given to enqueue, but with times in milliseconds.
    options jsonb NOT NULL DEFAULT '{}',
    -- Set if Conclave has rejected the job as invalid.
    error text,
    retry_at timestamptz,
    PRIMARY KEY (queue, id)
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000, vacuum_truncate = false);
CREATE INDEX outbox_rejected ON conclave.outbox (retry_at) WHERE retry_at IS NOT NULL;

-- Checks one option of enqueue, and returns it as the outbox stores it.
CREATE FUNCTION conclave.checked_option(name text, value jsonb) RETURNS jsonb
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    kind text := jsonb_typeof(value);
    string text := CASE kind WHEN 'string' THEN value #>> '{}' END;
    number numeric := CASE kind WHEN 'number' THEN value #>> '{}' END;
    is_valid boolean;
    expected text;
BEGIN
    CASE name
    WHEN 'group', 'unique' THEN
        expected := 'a string of 1 to 1,024 bytes';
        is_valid := octet_length(convert_to(string, 'UTF8')) BETWEEN 1 AND 1024;
    WHEN 'ordered', 'replace' THEN
        expected := 'true or false';
        is_valid := kind = 'boolean';
    WHEN 'priority', 'attempts' THEN
        expected := 'a 32-bit integer' || CASE name WHEN 'attempts' THEN ' that is not negative' ELSE '' END;
        is_valid := number = trunc(number) AND number BETWEEN -2147483648 AND 2147483647
            AND (name = 'priority' OR number >= 0);
        value := to_jsonb(trunc(number));
    WHEN 'unique_for', 'timeout', 'keep_result' THEN
        expected := 'a number of seconds or an interval, from 0 to 100 years';
        number := coalesce(number, extract(epoch FROM string::interval)::numeric);
        is_valid := number BETWEEN 0 AND 3155760000;
        value := to_jsonb(ceil(number * 1000));
    WHEN 'at' THEN
        expected := 'a timestamp before the year 10000, as a string';
        is_valid := string::timestamptz < '10000-01-01 UTC';
        value := to_jsonb(ceil(greatest(extract(epoch FROM string::timestamptz), 0) * 1000));
    WHEN 'headers' THEN
        -- The header outbox-id takes 45 bytes of the 16 KiB.
        expected := 'an object of strings, of at most 16,339 bytes and without "outbox-id"';
        IF kind = 'object' THEN
            SELECT bool_and(jsonb_typeof(h.value) = 'string' AND h.key <> 'outbox-id') IS NOT FALSE
                AND coalesce(sum(octet_length(convert_to(h.key || (h.value #>> '{}'), 'UTF8'))), 0) <= 16339
            INTO is_valid FROM jsonb_each(checked_option.value) h;
        END IF;
    ELSE
        RAISE invalid_parameter_value USING MESSAGE = 'conclave.enqueue: unknown option "' || name || '"',
            HINT = 'The options are group, ordered, headers, priority, at, unique, unique_for, replace, '
                'attempts, timeout and keep_result.';
    END CASE;
    IF is_valid IS NOT TRUE THEN
        RAISE invalid_parameter_value
            USING MESSAGE = 'conclave.enqueue: the option "' || name || '" must be ' || expected;
    END IF;
    RETURN value;
END $$;

-- Enqueues a job if the caller's transaction commits. Returns the job's header outbox-id.
CREATE FUNCTION conclave.enqueue(queue text, body text, options jsonb DEFAULT '{}') RETURNS uuid
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    outbox_id uuid := gen_random_uuid();
    problem text := CASE
        WHEN queue IS NULL THEN 'the queue is null'
        WHEN body IS NULL THEN 'the body is null'
        WHEN jsonb_typeof(options) IS DISTINCT FROM 'object' THEN 'the options must be a JSON object'
        WHEN octet_length(convert_to(queue, 'UTF8')) NOT BETWEEN 1 AND 1024
            THEN 'the name of the queue must have 1 to 1,024 bytes'
        -- EUC_JP has two codes for some characters. The relay would not find the row to delete it.
        WHEN convert_from(convert_to(queue, 'UTF8'), 'UTF8') <> queue COLLATE "C"
            THEN 'the name of the queue changes in a conversion to UTF-8 and back'
        WHEN split_part(queue COLLATE "C", '/', 1) IN ('_conclave', 'conclave-relay')
            THEN 'the name of the queue is reserved'
        WHEN octet_length(convert_to(body, 'UTF8')) > 1048576 THEN 'the body must have at most 1 MiB'
        WHEN options -> 'unique' IS NULL AND (options -> 'replace' = 'true' OR options -> 'unique_for' IS NOT NULL)
            THEN 'the options "replace" and "unique_for" need "unique"'
    END;
BEGIN
    IF problem IS NOT NULL THEN
        RAISE invalid_parameter_value USING MESSAGE = 'conclave.enqueue: ' || problem;
    END IF;
    IF options <> '{}' THEN
        SELECT jsonb_object_agg(key, conclave.checked_option(key, value)) INTO options FROM jsonb_each(options);
        -- The lock lasts until the commit, so a group's IDs follow the order of its commits.
        IF options -> 'group' IS NOT NULL AND options -> 'ordered' IS DISTINCT FROM 'false' THEN
            PERFORM pg_advisory_xact_lock(hashtextextended(options ->> 'group', hashtext(queue COLLATE "C")));
        END IF;
    END IF;
    INSERT INTO conclave.outbox (uuid, queue, body, options) VALUES (outbox_id, queue, body, options - 'ordered');
    RETURN outbox_id;
END $$;

-- Fails if the name has had a higher token. Otherwise, other calls for it wait until the transaction ends.
CREATE FUNCTION conclave.fence(name text, token bigint) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    highest bigint;
BEGIN
    IF name IS NULL THEN
        RAISE invalid_parameter_value USING MESSAGE = 'conclave.fence: the name is null';
    ELSIF token IS NULL THEN
        RAISE SQLSTATE 'CV001' USING MESSAGE = 'conclave.fence: the token for "' || name || '" is null';
    END IF;
    INSERT INTO conclave.fences AS f VALUES (name, token)
    ON CONFLICT ON CONSTRAINT fences_pkey DO UPDATE SET token = greatest(f.token, excluded.token)
    RETURNING f.token INTO highest;
    IF highest > token THEN
        RAISE SQLSTATE 'CV001' USING MESSAGE =
            'conclave.fence: token ' || token || ' is stale: "' || name || '" has seen token ' || highest;
    END IF;
END $$;

-- The other functions are the relay's. Statistics often call the outbox empty, so their settings
-- leave the planner only the index. With lock_timeout, no backend outlasts a relay that gave up.

CREATE FUNCTION conclave.relay_start() RETURNS TABLE (
    version integer, installation text, database text,
    is_serializable boolean, may_vacuum boolean, with_invalid_rows text[]
) LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lock_timeout = '10s'
SET enable_seqscan = off SET jit = off AS $$
    -- With the column named, this fails until pg_restore has loaded the row and added the constraint.
    INSERT INTO conclave.installation DEFAULT VALUES ON CONFLICT (single) DO NOTHING;
    SELECT 1, i.id::text, current_database() || '/' || c.oid,
        current_setting('transaction_isolation') = 'serializable',
        CASE WHEN current_setting('server_version_num')::integer < 170000 THEN pg_has_role(caller, c.relowner, 'USAGE')
            ELSE has_table_privilege(caller, c.oid, 'MAINTAIN') END,
        ARRAY(SELECT DISTINCT queue FROM (SELECT queue FROM conclave.outbox WHERE retry_at IS NOT NULL OFFSET 0) r)
    FROM conclave.installation i, pg_class c, coalesce(nullif(current_setting('role'), 'none')::name, session_user) caller
    WHERE c.oid = 'conclave.outbox'::regclass;
$$;

-- Reads the oldest rows of the chosen queues, or if that is null, of those after previous. It stops
-- after the row whose running total of bytes exceeds bytes_max. STABLE gives all its queries one
-- snapshot: with two, it could miss a row and yet see the next one of the same group.
CREATE FUNCTION conclave.relay_read(
    installation text, previous text, chosen text[], skipped text[], rows_max integer, bytes_max integer
) RETURNS TABLE (queue text, id bigint, uuid text, body text, options text, bytes integer)
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lock_timeout = '10s'
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET jit = off AS $$
DECLARE
    first_queue text := previous || chr(1);
    last_queue text;
    first_id bigint;
    -- For each queue and group, the ID of its first rejected row.
    blockers jsonb;
    own_blockers jsonb;
BEGIN
    IF pg_is_in_recovery() THEN
        RAISE 'this server is a replica';
    ELSIF NOT EXISTS (SELECT FROM conclave.installation i WHERE i.id = relay_read.installation::uuid) THEN
        RAISE 'the schema has a new ID';
    END IF;
    SELECT jsonb_object_agg(q.queue, q.ids) INTO blockers FROM (
        SELECT g.queue, jsonb_object_agg(g.name, g.id) AS ids FROM (
            -- OFFSET keeps the planner from scanning the primary key for the sake of its order.
            SELECT r.queue, r.options ->> 'group' AS name, min(r.id) AS id
            FROM (SELECT * FROM conclave.outbox WHERE retry_at > now() OFFSET 0) r GROUP BY 1, 2
        ) g WHERE g.name IS NOT NULL GROUP BY 1
    ) q;
    IF chosen IS NOT NULL THEN
        SELECT min(c COLLATE "C"), max(c COLLATE "C") INTO first_queue, last_queue FROM unnest(chosen) c;
    END IF;
    bytes := 0;
    LOOP
        SELECT o.queue, o.id INTO queue, first_id FROM conclave.outbox o
        WHERE o.queue >= first_queue ORDER BY o.queue, o.id LIMIT 1;
        EXIT WHEN NOT FOUND OR queue > last_queue COLLATE "C";
        first_queue := queue || chr(1);
        CONTINUE WHEN queue = ANY (skipped) OR queue <> ALL (chosen);
        own_blockers := blockers -> queue;
        FOR id, uuid, body, options IN
            SELECT o.id, o.uuid::text, o.body, o.options::text FROM conclave.outbox o
            WHERE o.queue = relay_read.queue AND o.id >= first_id AND (o.retry_at > now()) IS NOT TRUE
                AND (o.id > (own_blockers -> (o.options ->> 'group'))::bigint) IS NOT TRUE
            ORDER BY o.id
        LOOP
            -- The position repeats the queue and the UUID.
            bytes := bytes + octet_length(body) + octet_length(options) + 2 * octet_length(queue) + 100;
            rows_max := rows_max - 1;
            RETURN NEXT;
            IF rows_max = 0 OR bytes > bytes_max THEN
                RETURN;
            END IF;
        END LOOP;
    END LOOP;
END $$;

-- Durably deletes the rows that a position names.
CREATE FUNCTION conclave.relay_delete(sent json) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lock_timeout = '10s'
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    part record;
BEGIN
    -- A SET clause would end with the function, before the commit.
    SET LOCAL synchronous_commit = on;
    FOR part IN SELECT * FROM json_to_recordset(sent) AS (queue text, first bigint, last bigint, uuids uuid[]) LOOP
        -- IS TRUE makes this a lookup in a hash table, and rules out a join.
        DELETE FROM conclave.outbox WHERE queue = part.queue AND id BETWEEN part.first AND part.last
            AND (uuid IN (SELECT unnest(part.uuids))) IS TRUE;
    END LOOP;
END $$;

CREATE FUNCTION conclave.relay_reject(queue text, id bigint, error text) RETURNS void
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lock_timeout = '10s'
SET enable_seqscan = off SET jit = off AS $$
    UPDATE conclave.outbox o SET error = relay_reject.error, retry_at = now() + interval '1 minute'
    WHERE o.queue = relay_reject.queue AND o.id = relay_reject.id;
$$;

-- The age of each queue's first row, for the 100 queues that have waited longest.
CREATE FUNCTION conclave.relay_backlog() RETURNS TABLE (queue text, seconds double precision)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lock_timeout = '10s'
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
    WITH RECURSIVE heads AS (
        (SELECT o.queue, o.created_at FROM conclave.outbox o ORDER BY o.queue, o.id LIMIT 1)
        UNION ALL
        SELECT n.* FROM heads h, LATERAL (
            SELECT o.queue, o.created_at FROM conclave.outbox o WHERE o.queue > h.queue ORDER BY o.queue, o.id LIMIT 1
        ) n
    )
    SELECT queue, date_part('epoch', clock_timestamp() - created_at) FROM heads ORDER BY created_at LIMIT 100;
$$;

REVOKE ALL ON FUNCTION conclave.checked_option, conclave.enqueue, conclave.fence, conclave.relay_start,
    conclave.relay_read, conclave.relay_delete, conclave.relay_reject, conclave.relay_backlog FROM PUBLIC;

END version_1;
