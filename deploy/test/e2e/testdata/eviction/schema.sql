-- What exists before the branch and the standby. These files have one statement in each line.
create extension amcheck;
create extension pg_visibility;
create table inherited as select i as id, md5(i::text) as note from generate_series(1, 8000) i;

-- A sequential scan would use only a ring of buffers.
create table ballast with (fillfactor = 10) as select repeat('b', 800) from generate_series(1, 400);
create function displace_buffers() returns void language plpgsql as $$ begin for i in 0..1999 loop perform from ballast where ctid = format('(%s,1)', i % 400)::tid; end loop; end $$;

create function parcels_between(low int, high int) returns table (id int, label text, tags int[], place point) language sql as $$ select i, md5(i::text), array[i % 53, i % 701], point(i % 120, i / 120) from generate_series(low, high) i $$;
