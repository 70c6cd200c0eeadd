\set payer random(1, 100000)
\if :hot
\set payee 0
\else
\set payee random(1, 100000)
\endif
SELECT nextval('ids') AS id \gset
BEGIN;
UPDATE accounts SET balance = balance - 1, version = version + 1 WHERE id = :payer;
SELECT at_payee('BEGIN; UPDATE accounts SET balance = balance + 1, version = version + 1 WHERE id = :payee; PREPARE TRANSACTION ''t:id''');
PREPARE TRANSACTION 't:id';
COMMIT PREPARED 't:id';
SELECT at_payee('COMMIT PREPARED ''t:id''');
