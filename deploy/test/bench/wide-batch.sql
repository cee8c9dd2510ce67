-- The start of each round of the part "wide": a bulk load, a table that is built anew, a bulk delete and a vacuum.
copy (
	select :round, (random() * 5000)::int, now() + i * interval '1 ms', round((random() * 100)::numeric, 3),
		'gateway ' || left(md5(random()::text), 8)
	from generate_series(1, 10 * :documents) i
) to :'file';
copy readings from :'file';

drop table if exists outliers;
create table outliers as select * from readings where batch = :round and value > 75;
create index on outliers (sensor);

delete from readings where batch < :round - 1;
vacuum (freeze) readings, documents;
