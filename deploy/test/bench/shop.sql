-- The database of the parts "cost", "growth" and "rows": random keys and values that compress about 3:1, as applications'
-- data does.
-- The psql variable "orders" is the number of rows; each takes about 550 bytes with its index entries.
create function key(bigint) returns uuid immutable language sql return md5($1::text)::uuid;

create table orders as
select key(i) as id,
	(random() * 250000)::int as customer,
	'open'::text as state,
	round((random() * 1000)::numeric, 2) as total,
	now() - make_interval(secs => random() * 3e7) as changed,
	'ring twice, then call ' || md5(random()::text) as note,
	jsonb_build_object(
		'contact', substr(md5(random()::text), 1, 14) || '@example.com',
		'invoice', gen_random_uuid(),
		'signature', encode(sha256(int8send(i)), 'base64'),
		'carrier', 'post',
		'positions', (select jsonb_agg(jsonb_build_object('sku', floor(random() * 999999) + i % 2, 'units', p)) from generate_series(1, 2) p)
	) as details
from generate_series(1, :orders) i;
alter table orders add primary key (id);
create index on orders (customer, changed);

create table events (id uuid default gen_random_uuid() primary key, order_id uuid, at timestamptz default now(), what jsonb);
create index on events (order_id);
vacuum analyze;
