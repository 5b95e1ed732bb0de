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

INSERT INTO conclave.installation (id, single) VALUES ('55179817-d115-4d16-b43f-6d9e5cc1dc97', true);


--
-- Data for Name: outbox; Type: TABLE DATA; Schema: conclave; Owner: owner
--

INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (2, '9e442e51-2e4a-4056-bba9-f6d5b571d6ba', '2027-01-04 18:40:26.055707+00', 'rejected', 'behind it', '{"group": "g"}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (3, '38640387-5832-4bf8-a14e-ba98abfc70eb', '2027-01-04 18:40:26.330137+00', 'interrupted', 'put', '{}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (4, '4c767566-2962-4092-9ec7-1da65d56ee3e', '2027-01-04 18:40:26.330356+00', 'interrupted', 'also put', '{}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (1, '307f86c0-b34b-4d0e-a824-4d052e856489', '2027-01-04 18:40:26.055409+00', 'rejected', 'corrected', '{"group": "g"}', 'options: unknown field `colour`, expected one of `group`, `headers`, `priority`, `at`, `unique`, `unique_for`, `replace`, `attempts`, `timeout`, `keep_result` at line 1 column 23', '2020-01-01 00:00:00+00');
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (5, '4e5a8dd8-a5cf-4355-a278-f19dc4c06a29', '2027-01-04 18:40:26.396765+00', 'interrupted', 'not put', '{}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (6, '501b0402-6223-4422-9087-ae028ab2e6b7', '2027-01-04 18:40:26.411975+00', 'plain', '', '{}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (7, '64496faa-8a43-479a-92dc-7a658dc449d7', '2027-01-04 18:40:26.412151+00', 'plain', 'ä 🐘
	''"\', '{}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (8, 'f8d88f6d-f61a-4d8a-b27d-29cc64069a81', '2027-01-04 18:40:26.41219+00', 'plain', '{"task": "send"}', '{}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (9, 'a944b2cd-2b8f-4cdc-a431-736d69db1952', '2027-01-04 18:40:26.430016+00', 'größe/1', 'a name that is not ASCII', '{}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (10, 'bf54c4d1-faec-4bf1-a190-1022f95713b2', '2027-01-04 18:40:26.446232+00', 'groups', 'ann one', '{"group": "ann"}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (11, 'a24c4a38-7c33-4584-bc0b-c1075f7ecd8d', '2027-01-04 18:40:26.469705+00', 'groups', 'bob one', '{"group": "bob"}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (12, 'ff2c941d-a80e-4c50-b309-b5869bc0c2e9', '2027-01-04 18:40:26.49287+00', 'groups', 'ann two', '{"group": "ann"}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (13, 'e3b90ce7-ff1f-4e6e-b734-d58951080832', '2027-01-04 18:40:26.517081+00', 'groups', 'bob two', '{"group": "bob"}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (14, '4d4f0c63-eeb9-429c-bddf-f7154ff1855f', '2027-01-04 18:40:26.53343+00', 'groups', 'ann three', '{"group": "ann"}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (15, '24e1a510-10de-4e11-86f0-268a47a8a76c', '2027-01-04 18:40:26.54546+00', 'groups', 'bob three', '{"group": "bob"}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (16, 'f2ad1986-9a66-49f6-a27f-4b786442f78c', '2027-01-04 18:40:26.556958+00', 'options', 'unordered', '{"group": "g", "headers": {"a": "b", "é": "ü"}}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (17, '9a42985a-ff0c-4a84-9561-2ccf7f479fbb', '2027-01-04 18:40:26.568445+00', 'options', 'limited', '{"timeout": 1500, "attempts": 4, "priority": -3, "keep_result": 5400000}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (18, '5131118c-6de4-47b6-a1b8-5669fa97d6e5', '2027-01-04 18:40:26.579789+00', 'later', 'delayed', '{"at": 4102444800000}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (19, '1bfc16c8-b0ec-4631-8bda-795f92b227d0', '2027-01-04 18:40:26.590849+00', 'once', 'first', '{"unique": "k", "unique_for": 86400000}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (20, 'c774d44b-75f0-4176-97cf-1abd1cd7990d', '2027-01-04 18:40:26.59108+00', 'once', 'dropped', '{"unique": "k", "unique_for": 86400000}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (21, '696d6d7e-d153-4416-9507-1b0d89e0c7d0', '2027-01-04 18:40:26.602913+00', 'latest', 'replaced', '{"unique": "k", "replace": true}', NULL, NULL);
INSERT INTO conclave.outbox (id, uuid, created_at, queue, body, options, error, retry_at) OVERRIDING SYSTEM VALUE VALUES (22, '72a59c58-b5a7-4ada-86b1-7105f475fbb5', '2027-01-04 18:40:26.60313+00', 'latest', 'second', '{"unique": "k", "replace": true}', NULL, NULL);


--
-- Name: outbox_id_seq; Type: SEQUENCE SET; Schema: conclave; Owner: owner
--

SELECT pg_catalog.setval('conclave.outbox_id_seq', 22, true);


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


