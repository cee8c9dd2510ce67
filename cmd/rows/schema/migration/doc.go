// Package migration keeps the records of migration tools in agreement with the schema.
//
// A tool such as Rails or Flyway has a table with a record for each migration that it has run, and runs those that have
// none. A rollback takes a migration back, and deletes its record. An undo of that restores what the rollback dropped,
// but keeps what it created or altered. If the record returned all the same, the tool would never repair the rest.
//
// FindRollbacks finds the rollbacks among the selected transactions, and Decide gives each one of three outcomes:
//
//	the rollback ran         the undo takes back   its record
//	DROP COLUMN a            all                   returns
//	RENAME b TO c            nothing               is withheld: it stays deleted, and the tool runs the migration again
//	DROP a, RENAME b TO c    a part                is a conflict, because the schema matches neither state
//
// With --revert-definitions, the undo reverts the rename too, and all three records return.
//
// Other tools have one record, with the current version. Their rollbacks lower or delete it (version.go).
package migration
