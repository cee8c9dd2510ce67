-- The database of the part "wide": documents with a wide row and a body in TOAST, and readings that come in bulk.
-- The psql variable "documents" is the number of rows; each takes about 7 kB.
create function lines(n int) returns text language sql return (
	select string_agg(format('%s request %s from 10.0.%s took %s ms and returned status 200',
		i, gen_random_uuid(), (random() * 65535)::int, (random() * 900)::int), e'\n')
	from generate_series(1, n) i);

-- Most bodies have a few kB, and some have a hundred.
create function body() returns text language sql return lines(30 + (random() * 60 + random() ^ 12 * 1000)::int);

create table documents (
	id bigint generated always as identity primary key,
	revision int not null default 1,
	changed timestamptz not null default now(),
	summary text not null default lines(12),
	body text not null default body()
);
insert into documents select from generate_series(1, :documents);
create index on documents (changed);

create table readings (batch int, sensor int, at timestamptz, value float8, source text);
create index on readings (batch, at);
vacuum analyze;
