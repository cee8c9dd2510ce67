-- A thousand changed pages and more of each record type of which other workloads write few. Filling is logged without after-images: what comes then has
-- them. A table that is truncated gets all its indexes anew. Variables: tmpcopy, a file to write. Autovacuum is off, nobody else is there.

-- After a checkpoint the first change of a page would be logged as an image of it, which is no redo.
alter system set full_page_writes = off;
select pg_reload_conf();
create extension if not exists btree_gin;
create extension if not exists btree_gist;
set wal_consistency_checking = '';

-- small indexes made over and over, emptied and vacuumed
create table small(a int, t text collate "C") with (autovacuum_enabled = off);
select format('create index on small using %s', i)
from generate_series(1, 20), (values ('hash(a)'), ('spgist(t)'), ('brin(a)')) v(i) \gexec
set wal_consistency_checking = 'hash,spgist,brin';
select 'truncate small', 'insert into small select g, g from generate_series(1, 5) g', 'delete from small', 'vacuum small'
from generate_series(1, 56) \gexec
drop table small;
set wal_consistency_checking = '';

-- sequences; row versions that are alone on a new page; locks of rows that a transaction changed which is not over
create sequence numbers;
create table versions(a int primary key, t text) with (autovacuum_enabled = off);
alter table versions alter t set storage plain;
insert into versions select g, 'v' from generate_series(1, 1100) g;
set wal_consistency_checking = 'sequence,heap,heap2';
select count(setval('numbers', g)) from generate_series(1, 1100) g;
begin; update versions set t = 'w'; prepare transaction 'changed';
select count(*) from (select from versions for key share) locked;
commit prepared 'changed';
update versions set t = repeat('w', 5000) where a <= 600;
drop table versions;
set wal_consistency_checking = '';

-- BRIN: ranges that lose their summaries; summaries that outgrow their page
create table ranges(a int, t text) with (fillfactor = 10, autovacuum_enabled = off);
alter table ranges alter t set storage plain;
insert into ranges select g, repeat('x', 800) from generate_series(1, 1000) g;
create index ranges_a on ranges using brin(a) with (pages_per_range = 1);
create index ranges_t on ranges using brin(t) with (pages_per_range = 1);
set wal_consistency_checking = 'brin';
select count(brin_desummarize_range('ranges_a', g)) from generate_series(0, 599) g;
update ranges set t = (select string_agg(md5(a + g * 10000 || ''), '') from generate_series(1, 100) g);
drop table ranges;
set wal_consistency_checking = '';

-- B-tree: full pages that get one more key in their first half, and such whose keys a scan has marked dead
create table wide(a int, t text collate "C") with (autovacuum_enabled = off);
alter table wide alter t set storage plain;
insert into wide select g, to_char(g, 'FM000000') || repeat('w', 900) from generate_series(1, 14000) g;
create index wide_t on wide(t) with (fillfactor = 100);
set wal_consistency_checking = 'btree';
insert into wide select g, to_char(g, 'FM000000') || 'w' || repeat('v', 900) from generate_series(2, 6000, 8) g;
delete from wide where a > 6000;
set enable_seqscan = off; set enable_bitmapscan = off;
select count(*) from wide where t >= '006001';
select count(*) from wide where t >= '006001';
insert into wide select g, to_char(g, 'FM000000') || 'w' || repeat('v', 900) from generate_series(6002, 14000, 4) g;
reset enable_seqscan; reset enable_bitmapscan;
drop table wide;
set wal_consistency_checking = '';

-- B-tree: rows that come between those of a posting list
create table posting(a int) with (autovacuum_enabled = off);
insert into posting select g % 50 from generate_series(1, 40000) g;
create index on posting(a);
delete from posting where ctid::text like '%7)';
vacuum posting;
set wal_consistency_checking = 'btree';
insert into posting select g % 50 from generate_series(1, 3000) g;
drop table posting;
set wal_consistency_checking = '';

-- B-tree: a leaf below its root, which is the fast root: its split needs an insertion above the fast root
create table root(a int) with (autovacuum_enabled = off);
select 'create index on root(a) with (fillfactor = 10)' from generate_series(1, 20) \gexec
select 'truncate root', 'insert into root values (1)', 'set wal_consistency_checking = ''''', 'insert into root select generate_series(2, 120)', 'reindex table root', 'delete from root where a < 119',
	'select txid_current()', 'set wal_consistency_checking = ''btree''', 'vacuum (index_cleanup on) root', 'select txid_current()', 'vacuum (index_cleanup on) root',
	'set wal_consistency_checking = ''''', 'insert into root select generate_series(1, 395)', 'set wal_consistency_checking = ''btree''',
	'insert into root select generate_series(396, 416)'
from generate_series(1, 28) \gexec
drop table root;
set wal_consistency_checking = '';

-- GiST: full pages whose items a scan has marked dead; pages that vacuum empties; splits
create table dead(t text collate "C") with (autovacuum_enabled = off);
alter table dead alter t set storage plain;
create index on dead using gist(t);
insert into dead select to_char(g, 'FM000000') || repeat('p', 480) from generate_series(1, 16000) g;
insert into dead select to_char(g, 'FM000000') || repeat('o', 480) from generate_series(1, 16000) g where g % 8 < 7;
delete from dead;
set enable_seqscan = off; set enable_bitmapscan = off;
select count(*) from dead where t > '0';
select count(*) from dead where t > '0';
set wal_consistency_checking = 'gist';
insert into dead select to_char(g, 'FM000000') || repeat('q', 480) from generate_series(1, 16000) g;
reset enable_seqscan; reset enable_bitmapscan;
delete from dead where t > '003';
vacuum dead;
insert into dead select to_char(g % 3000, 'FM000000') || repeat(chr(114 + g / 3000), 480) from generate_series(1, 8999) g;
drop table dead;
set wal_consistency_checking = '';

-- Hash: a bucket splits with every fortieth row
create table splits(a int) with (autovacuum_enabled = off);
create index on splits using hash(a) with (fillfactor = 10);
insert into splits select generate_series(1, 78);
do $$ begin
	for i in 2 .. 1400 loop
		perform set_config('wal_consistency_checking', 'hash', false);
		insert into splits select generate_series(i * 40 - 1, i * 40 + 3);
		perform set_config('wal_consistency_checking', '', false);
		insert into splits select generate_series(i * 40 + 4, i * 40 + 38);
	end loop;
end $$;
delete from splits where a % 3 = 0;
set wal_consistency_checking = 'hash';
vacuum splits;
drop table splits;
set wal_consistency_checking = '';

-- Hash: pages that overflow, full ones whose items a scan has marked dead, chains that vacuum makes shorter
create table chains(a int) with (autovacuum_enabled = off);
create index chains_a on chains using hash(a);
copy (select g % 760 from generate_series(1, 760 * 406) g) to :'tmpcopy';
copy chains from :'tmpcopy';
set wal_consistency_checking = 'hash';
insert into chains select g % 760 from generate_series(1, 760 * 2) g;
delete from chains;
set enable_seqscan = off; set enable_bitmapscan = off;
select sum(n) from generate_series(0, 759) g, lateral (select count(*) n from chains where a = g) c;
select sum(n) from generate_series(0, 759) g, lateral (select count(*) n from chains where a = g) c;
insert into chains select generate_series(0, 759);
reset enable_seqscan; reset enable_bitmapscan;
truncate chains;
set wal_consistency_checking = '';
copy (select g % 320 from generate_series(1, 320 * 1220) g) to :'tmpcopy';
copy chains from :'tmpcopy';
delete from chains where ctid::text like '%3)' or ctid::text like '%6)' or ctid::text like '%9)';
set wal_consistency_checking = 'hash';
vacuum chains;
delete from chains where ctid::text like '%2)' or ctid::text like '%5)' or ctid::text like '%8)';
vacuum chains;
drop table chains;
set wal_consistency_checking = '';

-- GIN: posting lists that grow into trees, whose leaves are vacuumed and deleted
create table lists(a int[]) with (autovacuum_enabled = off);
alter table lists alter a set storage plain;
insert into lists select array(select generate_series(1, 1100)) from generate_series(1, 900);
create index on lists using gin(a) with (gin_pending_list_limit = 100000);
set wal_consistency_checking = 'gin';
insert into lists select array(select generate_series(1, 1100)) from generate_series(1, 900);
vacuum lists;
drop table lists;
set wal_consistency_checking = '';
create table trees(a int[]) with (autovacuum_enabled = off);
insert into trees select array(select generate_series(1, 150)) from generate_series(1, 40000);
create index on trees using gin(a) with (fastupdate = off);
set wal_consistency_checking = 'gin';
delete from trees where ctid::text like '%3)';
vacuum trees;
delete from trees where ctid::text like '%5)';
vacuum trees;
delete from trees where ctid < '(3000,0)';
vacuum trees;
drop table trees;
set wal_consistency_checking = '';

-- GIN: keys so long that inner pages split as well
create table keys(t text);
create index on keys using gin(t) with (fastupdate = off);
set wal_consistency_checking = 'gin';
insert into keys select (select string_agg(md5(g + h * 10000 || ''), '') from generate_series(1, 70) h) from generate_series(1, 4000) g;
drop table keys;
set wal_consistency_checking = '';

-- SP-GiST: a long prefix that is split again and again
create table prefixes(t text collate "C") with (autovacuum_enabled = off);
alter table prefixes alter t set storage plain;
select 'create index on prefixes using spgist(t)' from generate_series(1, 4) \gexec
insert into prefixes select repeat('a', 3000) || g from generate_series(1, 50) g;
set wal_consistency_checking = 'spgist';
insert into prefixes select repeat('a', 3000 - 10 * g) || 'b' from generate_series(1, 290) g;
drop table prefixes;
set wal_consistency_checking = '';

-- several rows at once on new pages
create table copied(t text);
alter table copied alter t set storage plain;
copy (select repeat('c', 2500) from generate_series(1, 4000)) to :'tmpcopy';
set wal_consistency_checking = 'heap2';
copy copied from :'tmpcopy';
drop table copied;
reset wal_consistency_checking;
alter system reset full_page_writes;
select pg_reload_conf();
