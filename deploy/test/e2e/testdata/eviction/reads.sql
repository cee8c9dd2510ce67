-- Queries that a standby can run, too.
select count(*), sum(hashtext(t::text)) from parcels t;
select count(*), sum(hashtext(t::text)) from drafts t;
select count(*), sum(hashtext(t::text)) from inherited t;
select count(*), sum(hashtext(t::text)) from singly t;
select count(*), sum(hashtext(t::text)) from toasted t;
select count(*), sum(id) from locked;
select count(*) from verify_heapam('parcels');
select count(*) from verify_heapam('toasted', check_toast => true);
select bt_index_check('parcels_pkey', true);
set enable_seqscan = off;
select count(*), sum(id) from parcels where id > 100;
select count(*), sum(id) from parcels where tags && array[7, 600];
select count(*), sum(id) from parcels where place <@ box '(5,5),(100,70)';
select count(*), sum(id) from parcels where label ^@ 'c';
select count(*), sum(id) from parcels where label = 'prepared';
select count(*), sum(id) from drafts where place <@ box '(5,5),(100,70)';
select count(*), sum(id) from inherited where id between 1000 and 3000;
