// Package objects finds the database objects that transactions destroyed, created and altered. It reads the pages of
// the system catalogs, without a server.
//
// A Snapshot has the objects of a database at one position, by OID. Columns, indexes, constraints and the like are
// objects too; the table that they are a part of is their whole. Compare takes snapshots before and after the selected
// transactions, and returns their Difference. Because OIDs decide, and not names:
//
//	DROP TABLE t; CREATE TABLE t ()   the first t is destroyed with its parts; the second, its successor, is created
//	ALTER TABLE t RENAME TO u         it is altered
//	CREATE OR REPLACE VIEW v ...      it is altered, and also redefined, which an undo can revert
//	REVOKE ALL ON t FROM ann          it is revoked
//	CREATE TABLE x (); DROP TABLE x   nothing
//
// Other transactions may run DDL in between. So snapshots are taken around each run: a series of selected transactions
// that no such DDL interrupts.
package objects
