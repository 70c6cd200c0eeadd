-- The database from which money is taken. Amounts are in fen.

create table accounts (
    name text primary key,
    balance bigint not null check (balance >= 0)
);

-- A row for each payment, so that none is debited twice.
create table debits (
    payment text primary key,
    payer text not null references accounts,
    payee text not null,
    fen bigint not null check (fen > 0)
);

-- A row for each half message. Whoever inserts it first decides: the debit, or the checker.
create table decisions (
    message_id uuid primary key,
    is_committed boolean not null
);

insert into accounts values ('ann', 100000);
