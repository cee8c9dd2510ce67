// Package inventory checks that an undo has restored the parts of tables.
//
// The statements of an undo come from pg_dump of a clone. If either of those overlooks an index, every statement still
// succeeds. An inventory is a second opinion that depends on neither: it lists the lost tables, columns, indexes,
// constraints, triggers and policies from the pages of the history's catalogs, and looks for them in the destination.
//
// After DROP TABLE users, the items may be the table, column id (NOT NULL), constraint users_pkey and index
// users_email_idx. The undo removes those that the destination has already (Lacking) and those that its report
// announces as left out (Without). Before it commits, all others must exist (Check).
//
// Items are found by name. Definitions are not compared, except that a column must be NOT NULL again, and an index valid.
package inventory
