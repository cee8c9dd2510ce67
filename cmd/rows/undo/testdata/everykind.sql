-- An object of each kind that pg_dump writes, other than security labels, which need a provider.
create schema s authorization keeper; set search_path = s; grant usage on schema s to reader; comment on schema s is 'all';
create extension citext;
create collation plain from "C";
create conversion latin for 'LATIN1' to 'UTF8' from iso8859_1_to_utf8;
create function handle() returns language_handler language c as '$libdir/plpgsql', 'plpgsql_call_handler';
create trusted language pl handler handle; revoke all on language pl from public; grant usage on language pl to reader;
create access method pile type table handler heap_tableam_handler;
create access method tree type index handler bthandler;

create type shell;
create type code;
create function code_in(cstring) returns code language internal immutable strict as 'int4in';
create function code_out(code) returns cstring language internal immutable strict as 'int4out';
create type code (input = code_in, output = code_out, like = int);
create cast (code as int) without function;
create transform for code language sql (from sql with function prsd_lextype(internal));
create type tier as enum ('a', 'b'); revoke all on type tier from public;
create type pair as (a int, b text); comment on column pair.a is 'first';
create type span as range (subtype = text, collation = plain);
create domain positive as int not null constraint above check (value > 0);

create function twice(int) returns int immutable return $1 * 2;
create function same(int, int) returns bool immutable return $1 = $2;
create function compare(int, int) returns int immutable return btint4cmp($1, $2);
create function touch() returns trigger language pl as 'begin return new; end';
create function watch() returns event_trigger language plpgsql as 'begin end';
create aggregate total (int) (sfunc = int4pl, stype = int);
create operator === (function = same, leftarg = int, rightarg = int, commutator = ===);
create operator ==== (function = int48eq, leftarg = int, rightarg = bigint);
create operator family numbers using btree;
create operator class numbers for type int using btree family numbers as operator 1 <, operator 3 ===, function 1 compare(int, int);
alter operator family numbers using btree add operator 3 ==== (int, bigint), function 1 btint48cmp(int, bigint);
create text search parser words (start = prsd_start, gettoken = prsd_nexttoken, end = prsd_end, lextypes = prsd_lextype);
create text search template words (init = dsimple_init, lexize = dsimple_lexize);
create text search dictionary words (template = words);
create text search configuration words (parser = words);
alter text search configuration words add mapping for asciiword with words;

create foreign data wrapper wrapper options (a 'b');
create server remote foreign data wrapper wrapper; grant usage on foreign server remote to reader;
create user mapping for reader server remote options (password 'x');
create foreign table far (id int options (name 'key')) server remote;

create sequence tickets increment 5;
create table users (id serial primary key, tier tier not null default 'a', email citext unique, name text collate plain, code code, pair pair,
    span span, n positive, badge int generated always as identity, exclude using gist (span with &&)) with (fillfactor = 70);
insert into users (email, name, code, pair, span, n) values ('A', 'a', '1', '(1,a)', '[a,b)', 1), (null, null, null, null, null, 2);
alter table users owner to keeper, cluster on users_pkey, alter name set statistics 7, alter name set storage main;
grant select (name) on users to reader with grant option; comment on column users.name is 'it''s';
create table sales (id int not null default nextval('tickets'), buyer int references users deferrable,
    doubled int generated always as (twice(buyer)) stored, constraint small check (twice(id) < 999));
insert into sales (buyer) values (1), (2);
alter table sales add constraint later check (buyer > 1) not valid;
create unique index sales_id on sales (id); alter table sales replica identity using index sales_id;
create index sales_twice on sales (twice(id) numbers); alter index sales_twice alter 1 set statistics 9;
create statistics pairs on id, buyer from sales; alter statistics pairs set statistics 5;
alter table sales enable row level security, force row level security; grant select on sales to reader;
create policy own on sales to reader using (twice(id) > 0); comment on policy own on sales is 'mine';
create rule never as on delete to sales do instead nothing; alter table sales disable rule never;
create constraint trigger deferred after insert on sales deferrable for each row execute function touch();
create materialized view piled using pile as select 1 id; -- the rows of such a table could not be read
create table typed of pair; insert into typed values (1, 'a');
create table base (id int primary key, v text default 'v' check (v <> ''));
create table heir () inherits (base); alter table heir alter v set default 'h', alter v set not null, replica identity full;
insert into base values (1); insert into heir values (2);

create table log (day int primary key, buyer int references users) partition by range (day);
create table log1 partition of log for values from (0) to (5) partition by hash (day);
create table log10 partition of log1 for values with (modulus 1, remainder 0);
create table log2 partition of log default; insert into log values (1, 1), (7, 2);
create index own_name on log2 (buyer); create index log_buyer on log (buyer); comment on index own_name is 'adopted';
alter table log2 replica identity using index log2_pkey;
create trigger touch before update on log for each row execute function touch(); alter table log2 disable trigger touch;
create table notes (day int references log); insert into notes values (1), (7);

create view totals with (security_barrier) as select u.id, tier, total(doubled) from users u join sales on buyer = u.id group by u.id;
alter view totals alter tier set default 'b'; grant select on totals to reader;
create trigger instead instead of insert on totals for each row execute function touch();
create materialized view top as table totals; create unique index on top (id);
create materialized view blank as select to_tsvector('words', 'a') with no data;
create procedure purge() begin atomic delete from notes; end; revoke all on procedure purge from public;
create publication feed for table sales with (publish = 'insert');
do $$ begin
    if current_setting('server_version_num')::int >= 150000 then
        execute 'alter publication feed add table base (id, v) where (id > 0); create publication whole for tables in schema s with (publish = ''insert'')';
    end if;
    if current_setting('server_version_num')::int >= 180000 then
        execute 'alter table notes add next int generated always as (day + 1) virtual, add constraint named not null day';
    end if;
end $$;
alter default privileges in schema s grant select on tables to reader;
create event trigger watch on sql_drop execute function watch(); alter event trigger watch disable;
