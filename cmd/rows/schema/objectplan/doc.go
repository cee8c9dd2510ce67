// Package objectplan plans the DDL that brings lost objects back, for an undo and for a rescue. It reads a source, which
// is a private clone from before the loss, and writes statements for a destination. Its texts are in the encoding of
// the source's session.
//
// # Pieces
//
// pg_dump lists the source's definitions as entries. A piece is something to restore, usually with the statements of an
// entry. It may be a part of another piece, its whole, and may need others. After DROP TABLE orders CASCADE:
//
//	piece                     whole    needs         phase
//	table orders                                     define
//	constraint orders_pkey    orders   orders        keys
//	foreign key of lines               orders_pkey   foreign keys
//	view totals                        orders        define
//	grants on totals          totals   totals        privileges
//
// The pieces form a graph (graph.go). An agenda puts each into its phase, or into a later one if something that it
// needs comes later (agenda.go). The caller writes the rows between two phases.
//
// # Two ways to choose pieces
//
// An undo knows from the history what was destroyed, and has a connection to the destination. Recover makes the pieces
// of a Loss, and Recovery.Schedule asks the destination about each. An object there that has the name of a lost one is
// its successor. It stays, and gets the parts that it lacks: if orders has been created again without a key, it gets
// orders_pkey.
//
// A rescue may have neither: it must work at a kept point without later history, and write a script for any database.
// PlanRescue therefore makes the pieces of all that DROP ... CASCADE would remove, and of all that those need. The
// destination decides when the statements run. It does so for units, which are the pieces without a whole, each with all
// its parts (unit.go, decide.go). If orders exists, the rescue fails.
//
// # Limits
//
//   - What other transactions did to an object between the first selected DDL and its drop cannot be restored, since the
//     source precedes it. Nor can a dropped column's field inside stored values of its table's row type.
//   - A replaced definition cannot be reverted for a view that gained columns, a function with another result type, or a
//     function that an index, a partition key or a generated column calls, also through others.
//   - The check of access (access.go) compares conditions as text, and uses today's memberships. It does not follow access
//     through other views, functions, or a schema's USAGE.
//   - A restored partition gets the columns and checks that its table has gained, and loses the indexes, constraints and NOT
//     NULL that its table has lost. An index of an existing partitioned table is built on all present partitions.
package objectplan
