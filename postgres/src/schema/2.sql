
-- Version 2: the database records which cluster its jobs go to. Relays of version 1 go on working.
IF pg_catalog.to_regproc('conclave.relay_fence') IS NULL THEN

-- Like fence, but only for the relay's own names. It needs no grant, and checks that of relay_start instead.
CREATE FUNCTION conclave.relay_fence(name text, token bigint) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lock_timeout = '10s' AS $$
DECLARE
    caller name := coalesce(nullif(current_setting('role'), 'none')::name, session_user);
BEGIN
    IF NOT has_function_privilege(caller, 'conclave.relay_start()', 'EXECUTE') OR name NOT LIKE 'conclave-relay/%' THEN
        RAISE insufficient_privilege USING MESSAGE = 'conclave.relay_fence is only for the relay';
    END IF;
    PERFORM conclave.fence(name, token);
END $$;

END IF;
GRANT EXECUTE ON FUNCTION conclave.relay_fence TO PUBLIC;
