-- Statements whose results depend on bytes that the WAL lacks, or on pages that reach it in unusual ways.
create table parcels (id int primary key, label text, tags int[], place point);
insert into parcels select * from parcels_between(1, 8000);
create unlogged table drafts as select * from parcels;
create index on drafts using gist (place);
create temporary table scratch as select * from parcels;

-- The WAL has a sequence's value of 32 calls ahead.
create sequence tickets;
select nextval('tickets');

-- Command IDs decide what a cursor sees of its own transaction. The rows of the last update get combo IDs.
begin;
update parcels set label = 'first' where id = 1;
declare before_insert cursor for select count(*), sum(hashtext(label)) from parcels;
insert into parcels select * from parcels_between(8001, 11000);
declare before_delete cursor for select count(*), sum(hashtext(label)) from parcels;
delete from parcels where id % 9 = 0 and id < 8000;
savepoint later;
declare before_update cursor for select count(*), sum(hashtext(label)) from parcels;
update parcels set label = upper(label) where id > 9500;
savepoint undone;
delete from inherited where id % 3 = 0;
rollback to undone;
\evict
select nextval('tickets');
fetch before_insert;
fetch before_delete;
fetch before_update;
commit;

-- Index builds log their pages afterwards. Pruned pages keep garbage in the hole that page images omit.
create index on parcels using gin (tags);
create index on parcels using gist (place) with (buffering = on);
create index on parcels using spgist (label);
create index on parcels using hash (label);
create index on inherited using brin (id) with (pages_per_range = 2);
create table singly (id int, note text);
do $$ begin for i in 1..6000 loop insert into singly values (i, md5(i::text)); end loop; end $$;
create table toasted as select i, (select string_agg(md5((i * j)::text), '') from generate_series(1, 400) j) from generate_series(1, 60) i;
delete from inherited where id % 2 = 0;

-- Row locks and multixacts on frozen pages, and a prepared transaction.
create table locked as select generate_series(1, 8000) as id;
vacuum freeze locked;
begin;
select count(*) from (select from locked for key share) l;
savepoint again;
update locked set id = -id where id % 100 = 0;
update parcels set label = 'prepared' where id % 307 = 0;
prepare transaction 'pending';
\evict
select sum(id) from locked;
select count(*) from (select from locked for update skip locked) l;
commit prepared 'pending';
select count(*), sum(hashtext(label)) from drafts;
select count(*), sum(hashtext(label)) from scratch;

-- Evicted pages are truncated, and others take their block numbers.
delete from parcels where id > 5000;
vacuum parcels, inherited, locked, singly;
begin;
truncate singly;
insert into singly values (0, 'rolled back');
\evict
rollback;
insert into parcels select * from parcels_between(4500, 9000) on conflict (id) do update set label = 'conflict';
select pg_truncate_visibility_map('locked');
vacuum freeze parcels, locked;
vacuum full toasted;
alter table drafts set logged;
\evict
select nextval('tickets');
select bt_index_parent_check('parcels_pkey', true);
select count(*) from pg_check_visible('parcels');
select count(*) from pg_check_frozen('parcels');
