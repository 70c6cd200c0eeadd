-- The database to which money is given. Amounts are in fen.

create table accounts (
    name text primary key,
    balance bigint not null
);

-- A row for each payment, so that none is credited twice.
create table credits (
    payment text primary key
);
