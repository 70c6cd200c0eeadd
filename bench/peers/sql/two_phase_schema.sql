SET client_min_messages = warning;
-- Payments between two servers by two-phase commit. The payer's server opens one connection per client to the payee's server.
CREATE EXTENSION IF NOT EXISTS dblink;
CREATE OR REPLACE FUNCTION at_payee(command text) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
  IF NOT coalesce('payee' = ANY (dblink_get_connections()), false) THEN
    PERFORM dblink_connect('payee', current_setting('tercet.payee'));
  END IF;
  RETURN dblink_exec('payee', command);
END $$;
