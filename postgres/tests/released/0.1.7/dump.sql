--
-- PostgreSQL database dump
--


-- Dumped from database version 15.20 (Debian 15.20-0+deb12u1)
-- Dumped by pg_dump version 15.20 (Debian 15.20-0+deb12u1)

SET statement_timeout = 0;
SET lock_timeout = 0;
SET idle_in_transaction_session_timeout = 0;
SET client_encoding = 'UTF8';
SET standard_conforming_strings = on;
SELECT pg_catalog.set_config('search_path', '', false);
SET check_function_bodies = false;
SET xmloption = content;
SET client_min_messages = warning;
SET row_security = off;

--
-- Name: conclave; Type: SCHEMA; Schema: -; Owner: owner
--

CREATE SCHEMA conclave;


ALTER SCHEMA conclave OWNER TO owner;

--
-- Name: checked_option(text, jsonb); Type: FUNCTION; Schema: conclave; Owner: owner
--

CREATE FUNCTION conclave.checked_option(name text, value jsonb) RETURNS jsonb
    LANGUAGE plpgsql STABLE SECURITY DEFINER
    SET search_path TO 'pg_catalog', 'pg_temp'
    AS $$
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


ALTER FUNCTION conclave.checked_option(name text, value jsonb) OWNER TO owner;

--
-- Name: enqueue(text, text, jsonb); Type: FUNCTION; Schema: conclave; Owner: owner
--

CREATE FUNCTION conclave.enqueue(queue text, body text, options jsonb DEFAULT '{}'::jsonb) RETURNS uuid
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'pg_catalog', 'pg_temp'
    AS $$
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


ALTER FUNCTION conclave.enqueue(queue text, body text, options jsonb) OWNER TO owner;

--
-- Name: fence(text, bigint); Type: FUNCTION; Schema: conclave; Owner: owner
--

CREATE FUNCTION conclave.fence(name text, token bigint) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'pg_catalog', 'pg_temp'
    AS $$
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


ALTER FUNCTION conclave.fence(name text, token bigint) OWNER TO owner;

--
-- Name: relay_backlog(); Type: FUNCTION; Schema: conclave; Owner: owner
--

CREATE FUNCTION conclave.relay_backlog() RETURNS TABLE(queue text, seconds double precision)
    LANGUAGE sql STABLE SECURITY DEFINER
    SET search_path TO 'pg_catalog', 'pg_temp'
    SET lock_timeout TO '10s'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
    WITH RECURSIVE heads AS (
        (SELECT o.queue, o.created_at FROM conclave.outbox o ORDER BY o.queue, o.id LIMIT 1)
        UNION ALL
        SELECT n.* FROM heads h, LATERAL (
            SELECT o.queue, o.created_at FROM conclave.outbox o WHERE o.queue > h.queue ORDER BY o.queue, o.id LIMIT 1
        ) n
    )
    SELECT queue, date_part('epoch', clock_timestamp() - created_at) FROM heads ORDER BY created_at LIMIT 100;
$$;


ALTER FUNCTION conclave.relay_backlog() OWNER TO owner;

--
-- Name: relay_delete(json); Type: FUNCTION; Schema: conclave; Owner: owner
--

CREATE FUNCTION conclave.relay_delete(sent json) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'pg_catalog', 'pg_temp'
    SET lock_timeout TO '10s'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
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


ALTER FUNCTION conclave.relay_delete(sent json) OWNER TO owner;

--
-- Name: relay_read(text, text, text[], text[], integer, integer); Type: FUNCTION; Schema: conclave; Owner: owner
--

CREATE FUNCTION conclave.relay_read(installation text, previous text, chosen text[], skipped text[], rows_max integer, bytes_max integer) RETURNS TABLE(queue text, id bigint, uuid text, body text, options text, bytes integer)
    LANGUAGE plpgsql STABLE SECURITY DEFINER
    SET search_path TO 'pg_catalog', 'pg_temp'
    SET lock_timeout TO '10s'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    SET jit TO 'off'
    AS $$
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


ALTER FUNCTION conclave.relay_read(installation text, previous text, chosen text[], skipped text[], rows_max integer, bytes_max integer) OWNER TO owner;

--
-- Name: relay_reject(text, bigint, text); Type: FUNCTION; Schema: conclave; Owner: owner
--

CREATE FUNCTION conclave.relay_reject(queue text, id bigint, error text) RETURNS void
    LANGUAGE sql SECURITY DEFINER
    SET search_path TO 'pg_catalog', 'pg_temp'
    SET lock_timeout TO '10s'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    AS $$
    UPDATE conclave.outbox o SET error = relay_reject.error, retry_at = now() + interval '1 minute'
    WHERE o.queue = relay_reject.queue AND o.id = relay_reject.id;
$$;


ALTER FUNCTION conclave.relay_reject(queue text, id bigint, error text) OWNER TO owner;

--
-- Name: relay_start(); Type: FUNCTION; Schema: conclave; Owner: owner
--

CREATE FUNCTION conclave.relay_start() RETURNS TABLE(version integer, installation text, database text, is_serializable boolean, may_vacuum boolean, with_invalid_rows text[])
    LANGUAGE sql SECURITY DEFINER
    SET search_path TO 'pg_catalog', 'pg_temp'
    SET lock_timeout TO '10s'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    AS $$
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


ALTER FUNCTION conclave.relay_start() OWNER TO owner;

SET default_tablespace = '';

SET default_table_access_method = heap;

--
-- Name: fences; Type: TABLE; Schema: conclave; Owner: owner
--

CREATE TABLE conclave.fences (
    name text NOT NULL,
    token bigint NOT NULL
);


ALTER TABLE conclave.fences OWNER TO owner;

--
-- Name: installation; Type: TABLE; Schema: conclave; Owner: owner
--

CREATE TABLE conclave.installation (
    id uuid DEFAULT gen_random_uuid() NOT NULL,
    single boolean DEFAULT true NOT NULL,
    CONSTRAINT installation_single_check CHECK (single)
);


ALTER TABLE conclave.installation OWNER TO owner;

--
-- Name: outbox; Type: TABLE; Schema: conclave; Owner: owner
--

CREATE TABLE conclave.outbox (
    id bigint NOT NULL,
    uuid uuid DEFAULT gen_random_uuid() NOT NULL,
    created_at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    queue text NOT NULL COLLATE pg_catalog."C",
    body text NOT NULL,
    options jsonb DEFAULT '{}'::jsonb NOT NULL,
    error text,
    retry_at timestamp with time zone
)
WITH (autovacuum_vacuum_scale_factor='0', autovacuum_vacuum_threshold='1000', vacuum_truncate='false');


ALTER TABLE conclave.outbox OWNER TO owner;

--
-- Name: outbox_id_seq; Type: SEQUENCE; Schema: conclave; Owner: owner
--

ALTER TABLE conclave.outbox ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME conclave.outbox_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);


--
-- Data for Name: fences; Type: TABLE DATA; Schema: conclave; Owner: owner
--

INSERT INTO conclave.fences (name, token) VALUES ('deploy', 23);
INSERT INTO conclave.fences (name, token) VALUES ('größe/1', 9223372036854775807);


--
-- Data for Name: installation; Type: TABLE DATA; Schema: conclave; Owner: owner
--

INSERT INTO conclave.installation (id, single) VALUES ('96b6cff3-4a02-4b63-b4ad-2483e9962392', true);


--
-- Data for Name: outbox; Type: TABLE DATA; Schema: conclave; Owner: owner
--

INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (2, 'f04d13a1-23ae-4764-9633-c1123944cbf2', '2027-01-09 06:14:30.918322+00', 'rejected', 'behind it', '{"group": "g"}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (3, '00c35088-0e71-4083-98df-305d86337968', '2027-01-09 06:14:32.166281+00', 'interrupted', 'put', '{}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (4, 'cb0842c6-c793-4078-969b-bae0ca0a6f3f', '2027-01-09 06:14:32.175181+00', 'interrupted', 'also put', '{}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (1, 'a97306d5-6edc-4aac-8e9b-7ea7c2931e2c', '2027-01-09 06:14:30.917928+00', 'rejected', 'corrected', '{"group": "g"}', 'options: unknown field `colour`, expected one of `group`, `headers`, `priority`, `at`, `unique`, `unique_for`, `replace`, `attempts`, `timeout`, `keep_result` at line 1 column 23', '2020-01-01 00:00:00+00');
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (5, '899bf6bb-7b10-4e82-905d-2436b85280a3', '2027-01-09 06:14:32.354364+00', 'interrupted', 'not put', '{}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (6, 'c915dcc6-0a70-4f5a-8e11-d068fef2790a', '2027-01-09 06:14:32.384006+00', 'plain', '', '{}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (7, '08fd05d1-05c3-4642-ab4b-3b49c5d6d3d7', '2027-01-09 06:14:32.384279+00', 'plain', 'ä 🐘
	''"\', '{}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (8, 'a5f03e17-3464-4cc1-9016-20718a09ffdb', '2027-01-09 06:14:32.384297+00', 'plain', '{"task": "send"}', '{}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (9, '2350e012-1764-4747-8d8f-752c246bc2ec', '2027-01-09 06:14:32.41887+00', 'größe/1', 'a name that is not ASCII', '{}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (10, 'df017f01-5550-4ff7-b67c-185ed21cabdd', '2027-01-09 06:14:32.453166+00', 'groups', 'ann one', '{"group": "ann"}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (11, '6d6e85fc-c0c1-45c5-837d-b05af7de8727', '2027-01-09 06:14:32.495794+00', 'groups', 'bob one', '{"group": "bob"}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (12, 'b437f232-2c3e-4182-9a8a-014ede7c36aa', '2027-01-09 06:14:32.546692+00', 'groups', 'ann two', '{"group": "ann"}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (13, '635dfb9e-090d-4002-aa4b-f63c07d91080', '2027-01-09 06:14:32.613604+00', 'groups', 'bob two', '{"group": "bob"}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (14, '157d12b8-d41f-4f6e-8fe3-4bbb61f3abb0', '2027-01-09 06:14:32.67882+00', 'groups', 'ann three', '{"group": "ann"}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (15, 'd5437c38-6023-4d46-be20-c09f975d0642', '2027-01-09 06:14:32.72547+00', 'groups', 'bob three', '{"group": "bob"}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (16, '5efa8a0b-47a6-43d9-acf0-75bce780dd9e', '2027-01-09 06:14:32.788602+00', 'options', 'unordered', '{"group": "g", "headers": {"a": "b", "é": "ü"}}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (17, '6ff69dcf-9737-485f-bcb0-3d4427b2c2d3', '2027-01-09 06:14:32.827536+00', 'options', 'limited', '{"timeout": 1500, "attempts": 4, "priority": -3, "keep_result": 5400000}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (18, '961b3c63-2217-4a7b-bb5a-612babc82d61', '2027-01-09 06:14:32.8801+00', 'later', 'delayed', '{"at": 4102444800000}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (19, '17f27b2f-edd9-48aa-a5e0-0692f221bd01', '2027-01-09 06:14:32.913564+00', 'once', 'first', '{"unique": "k", "unique_for": 86400000}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (20, '62ea7d06-4439-4551-89ba-814c92de13a5', '2027-01-09 06:14:32.913933+00', 'once', 'dropped', '{"unique": "k", "unique_for": 86400000}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (21, '1393878b-0ebc-4fe7-8894-58923dec62f1', '2027-01-09 06:14:32.981278+00', 'latest', 'replaced', '{"unique": "k", "replace": true}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (22, '9fd0c504-6976-4e21-ad39-a8ca5d3c9b8b', '2027-01-09 06:14:32.982194+00', 'latest', 'second', '{"unique": "k", "replace": true}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (23, 'e9e8de79-7fe6-4496-a687-c08e2ca99d48', '2027-01-09 06:14:33.07592+00', 'tasks', '{"task":"send","args":{"to":"ann@example.com","copies":2}}', '{"attempts": 5, "keep_result": 3600000}', NULL, NULL);


--
-- Name: outbox_id_seq; Type: SEQUENCE SET; Schema: conclave; Owner: owner
--

SELECT pg_catalog.setval('conclave.outbox_id_seq', 23, true);


--
-- Name: fences fences_pkey; Type: CONSTRAINT; Schema: conclave; Owner: owner
--

ALTER TABLE ONLY conclave.fences
    ADD CONSTRAINT fences_pkey PRIMARY KEY (name);


--
-- Name: installation installation_pkey; Type: CONSTRAINT; Schema: conclave; Owner: owner
--

ALTER TABLE ONLY conclave.installation
    ADD CONSTRAINT installation_pkey PRIMARY KEY (id);


--
-- Name: installation installation_single_key; Type: CONSTRAINT; Schema: conclave; Owner: owner
--

ALTER TABLE ONLY conclave.installation
    ADD CONSTRAINT installation_single_key UNIQUE (single);


--
-- Name: outbox outbox_pkey; Type: CONSTRAINT; Schema: conclave; Owner: owner
--

ALTER TABLE ONLY conclave.outbox
    ADD CONSTRAINT outbox_pkey PRIMARY KEY (queue, id);


--
-- Name: outbox_rejected; Type: INDEX; Schema: conclave; Owner: owner
--

CREATE INDEX outbox_rejected ON conclave.outbox USING btree (retry_at) WHERE (retry_at IS NOT NULL);


--
-- Name: SCHEMA conclave; Type: ACL; Schema: -; Owner: owner
--

GRANT USAGE ON SCHEMA conclave TO app;
GRANT USAGE ON SCHEMA conclave TO relay;


--
-- Name: FUNCTION checked_option(name text, value jsonb); Type: ACL; Schema: conclave; Owner: owner
--

REVOKE ALL ON FUNCTION conclave.checked_option(name text, value jsonb) FROM PUBLIC;


--
-- Name: FUNCTION enqueue(queue text, body text, options jsonb); Type: ACL; Schema: conclave; Owner: owner
--

REVOKE ALL ON FUNCTION conclave.enqueue(queue text, body text, options jsonb) FROM PUBLIC;
GRANT ALL ON FUNCTION conclave.enqueue(queue text, body text, options jsonb) TO app;


--
-- Name: FUNCTION fence(name text, token bigint); Type: ACL; Schema: conclave; Owner: owner
--

REVOKE ALL ON FUNCTION conclave.fence(name text, token bigint) FROM PUBLIC;
GRANT ALL ON FUNCTION conclave.fence(name text, token bigint) TO app;


--
-- Name: FUNCTION relay_backlog(); Type: ACL; Schema: conclave; Owner: owner
--

REVOKE ALL ON FUNCTION conclave.relay_backlog() FROM PUBLIC;
GRANT ALL ON FUNCTION conclave.relay_backlog() TO relay;


--
-- Name: FUNCTION relay_delete(sent json); Type: ACL; Schema: conclave; Owner: owner
--

REVOKE ALL ON FUNCTION conclave.relay_delete(sent json) FROM PUBLIC;
GRANT ALL ON FUNCTION conclave.relay_delete(sent json) TO relay;


--
-- Name: FUNCTION relay_read(installation text, previous text, chosen text[], skipped text[], rows_max integer, bytes_max integer); Type: ACL; Schema: conclave; Owner: owner
--

REVOKE ALL ON FUNCTION conclave.relay_read(installation text, previous text, chosen text[], skipped text[], rows_max integer, bytes_max integer) FROM PUBLIC;
GRANT ALL ON FUNCTION conclave.relay_read(installation text, previous text, chosen text[], skipped text[], rows_max integer, bytes_max integer) TO relay;


--
-- Name: FUNCTION relay_reject(queue text, id bigint, error text); Type: ACL; Schema: conclave; Owner: owner
--

REVOKE ALL ON FUNCTION conclave.relay_reject(queue text, id bigint, error text) FROM PUBLIC;
GRANT ALL ON FUNCTION conclave.relay_reject(queue text, id bigint, error text) TO relay;


--
-- Name: FUNCTION relay_start(); Type: ACL; Schema: conclave; Owner: owner
--

REVOKE ALL ON FUNCTION conclave.relay_start() FROM PUBLIC;
GRANT ALL ON FUNCTION conclave.relay_start() TO relay;


--
-- PostgreSQL database dump complete
--


