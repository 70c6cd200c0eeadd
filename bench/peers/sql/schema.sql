SET client_min_messages = warning;
-- ids rise with time, as those of Tercet's client
DROP SEQUENCE IF EXISTS ids;
CREATE SEQUENCE ids CACHE 1000;
DROP TABLE IF EXISTS postings, transfers, accounts;
CREATE TABLE accounts(id bigint PRIMARY KEY, balance bigint NOT NULL, version bigint NOT NULL DEFAULT 0) WITH (fillfactor=70);
CREATE TABLE transfers(id bigserial PRIMARY KEY, ikey uuid NOT NULL UNIQUE, debit bigint NOT NULL, credit bigint NOT NULL, amount bigint NOT NULL CHECK(amount>0), at timestamptz NOT NULL DEFAULT now());
CREATE TABLE postings(transfer bigint NOT NULL, leg smallint NOT NULL, account bigint NOT NULL, amount bigint NOT NULL, balance_after bigint NOT NULL, PRIMARY KEY(transfer,leg));
INSERT INTO accounts SELECT g, 1000000000000, 0 FROM generate_series(0,100000) g;
-- one transfer: idempotent by ikey; locks in account order (no deadlock); no overdraft
CREATE OR REPLACE FUNCTION transfer(k uuid, d bigint, c bigint, amt bigint) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE tid bigint; db bigint; cb bigint;
BEGIN
  INSERT INTO transfers(ikey,debit,credit,amount) VALUES(k,d,c,amt) ON CONFLICT (ikey) DO NOTHING RETURNING id INTO tid;
  IF tid IS NULL THEN SELECT id INTO tid FROM transfers WHERE ikey=k; RETURN -tid; END IF;
  IF d < c THEN
    UPDATE accounts SET balance=balance-amt, version=version+1 WHERE id=d AND balance>=amt RETURNING balance INTO db;
    IF db IS NULL THEN RAISE EXCEPTION 'insufficient'; END IF;
    UPDATE accounts SET balance=balance+amt, version=version+1 WHERE id=c RETURNING balance INTO cb;
  ELSE
    UPDATE accounts SET balance=balance+amt, version=version+1 WHERE id=c RETURNING balance INTO cb;
    UPDATE accounts SET balance=balance-amt, version=version+1 WHERE id=d AND balance>=amt RETURNING balance INTO db;
    IF db IS NULL THEN RAISE EXCEPTION 'insufficient'; END IF;
  END IF;
  INSERT INTO postings VALUES (tid,0,d,-amt,db),(tid,1,c,amt,cb);
  RETURN tid;
END $$;
-- a batch of transfers in one transaction, set-based: net effect per account, locks in account order.
-- (batch overdraft check is on the net; balance_after is the balance after the batch)
CREATE OR REPLACE FUNCTION transfer_batch(ks uuid[], ds bigint[], cs bigint[], amts bigint[]) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE n bigint;
BEGIN
  PERFORM 1 FROM accounts WHERE id IN (SELECT unnest(ds) UNION SELECT unnest(cs)) ORDER BY id FOR NO KEY UPDATE;
  WITH t AS (INSERT INTO transfers(ikey,debit,credit,amount) SELECT * FROM unnest(ks,ds,cs,amts) ON CONFLICT (ikey) DO NOTHING RETURNING id,debit,credit,amount),
  net AS (SELECT a, sum(x)::bigint AS s, count(*) AS k FROM (SELECT debit a, -amount x FROM t UNION ALL SELECT credit, amount FROM t) q GROUP BY a),
  u AS (UPDATE accounts SET balance=balance+net.s, version=version+net.k FROM net WHERE id=net.a RETURNING id, balance),
  p AS (INSERT INTO postings SELECT t.id, 0, t.debit, -t.amount, u.balance FROM t JOIN u ON u.id=t.debit UNION ALL SELECT t.id, 1, t.credit, t.amount, u.balance FROM t JOIN u ON u.id=t.credit RETURNING 1)
  SELECT count(*) INTO n FROM t;
  IF EXISTS (SELECT 1 FROM accounts WHERE id = ANY(ds) AND balance<0) THEN RAISE EXCEPTION 'insufficient'; END IF;
  RETURN n;
END $$;
