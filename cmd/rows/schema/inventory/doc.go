// Package inventory checks that an undo or a rescue has restored the parts of tables.
//
// Their statements come from pg_dump of a clone. If either of those overlooks an index, every statement still
// succeeds. An inventory is a second opinion that depends on neither: it lists the lost tables, columns, indexes,
// constraints, triggers and policies from the pages of the history's catalogs, and looks for them in the destination.
//
// After DROP TABLE users, the items may be the table, column id (NOT NULL), constraint users_pkey and index
// users_email_idx. The undo removes those that the destination has already (Lacking) and those that its report
// announces as left out (Without). Before it commits, all others must exist (Check).
//
// Items are found by name. Each must also have its facts: the plain values of its catalog row, such as a column's NOT
// NULL or a foreign key's actions. Expressions are not compared.
//
// The tables of an extension come from its script, and not from pg_dump. What they lack, such as an index that a user
// added, cannot be restored. So it is listed separately (MissingFromExtensions), and the user may accept the loss.
package inventory
