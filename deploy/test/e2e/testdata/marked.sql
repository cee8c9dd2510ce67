-- A database for deploy/examples/mask.sql, with a marker wherever a masked value can remain. Marked values are too short
-- to be compressed, or are stored EXTERNAL. Statistics are compressed, so the test also reads them by SQL.
create role app login password 'md5c0ffeec0ffeec0ffeec0ffeec0ffee00';
create schema private authorization app;
grant all on schema public to app;
alter role app set search_path = private, public;
create extension postgres_fdw;
create extension file_fdw;
create server remote foreign data wrapper postgres_fdw;
create user mapping for public server remote options (password 'zqmark-mapping');
create server files foreign data wrapper file_fdw;
create table mixed (v text) partition by list (v);
create foreign table outside partition of mixed default server files options (filename 'outside');
copy (select 'zqmark-foreign' from generate_series(1, 2)) to program 'cat >outside';
create materialized view of_foreign as table outside;
create materialized view of_of_foreign as table of_foreign;
analyze outside;

set role app;
set search_path = public, private;
create table customers (id int primary key, email text unique, phone text, gone text);
alter table customers alter phone set storage external;
insert into customers select g, 'zqmark-email' || g, repeat('zqmark-toast', 300), 'zqmark-dropped' from generate_series(1, 30) g;
alter table customers drop gone, add name text default 'zqmark-missing';
alter table customers alter name drop default;
delete from customers where id > 20;
create function private.inner_fn(text) returns text immutable language plpgsql as 'begin return $1; end';
do $$ begin -- since 17, maintenance commands have a fixed search path
    execute format('create function outer_fn(text) returns text immutable language plpgsql as ''begin return %sinner_fn($1); end''',
        case when current_setting('server_version_num')::int >= 170000 then 'private.' end);
end $$;
create index on customers (outer_fn(email));
create index on customers using brin (email);
create index on customers using gin ((array[email]));
create index on customers using spgist (email);
create index on customers using hash (email);
create index on customers using gist (point(id, id)) include (email);
create statistics extended on name, lower(email) from customers;
create materialized view emails as select outer_fn(email) from customers;
create table api_tokens as select 'zqmark-token' as token;
create table newsletter (email varchar(80) references customers (email) on update cascade deferrable initially deferred) partition by hash (email);
create table newsletter_all partition of newsletter for values with (modulus 1, remainder 0);
insert into newsletter select email from customers;
set constraints all immediate;
select lo_from_bytea(4711, 'zqmark-object');

create table audit (old text);
create function audit() returns trigger language plpgsql as 'begin insert into audit values (old::text); return null; end';
create trigger on_partitions after update on newsletter for each row execute function audit();
alter table newsletter_all enable always trigger on_partitions;
create trigger on_replicas after update on customers for each row execute function audit();
create constraint trigger at_commit after update on customers initially deferred for each row execute function audit();
create rule copying as on update to customers do also insert into audit values (old.email);
alter table customers enable replica trigger on_replicas, enable always rule copying;
reset role;
analyze;
