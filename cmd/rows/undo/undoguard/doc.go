// Package undoguard decides whether a server's own history contains the transactions that are to be undone there. A
// system identifier does not tell: every copy of a server has the same one, and goes on to assign the same transaction
// IDs and LSNs to other transactions. See also docs/reference/undo.md.
//
// # Terms
//
//   - The history is the WAL and the pages that Everpage keeps. The nodes of Everpage's cluster receive it, usually by
//     streaming from the primary.
//   - A lineage is one line of that history: the primary's, across its failovers, or that of a branch, which is a
//     writable copy whose history is kept too.
//   - A fork is a point at which a server left the history of another, as by a promotion, a clone or a branch.
//   - A server's ancestry is the list of forks in its timeline history file. Everpage writes an identity into the reason
//     of each fork that it makes. A fork is anonymous if an earlier release made it without one.
//
// # Checks
//
//  1. The guard is PL/pgSQL that fails on a server which evidently lacks the commits. On any other, it records how good
//     the evidence for them is (guard.go).
//  2. A probe is an empty transaction on the server. If the evidence is not conclusive, the probe's commit must arrive
//     in the lineage's history (probe.go).
//  3. If the history no longer receives the server's commits, a page that is equal in both can serve instead
//     (witness.go).
//
// A server that passes may still lack the lineage's later work. fork.go finds out how much of that it has.
//
// # Example
//
// Transaction 750 committed on the primary, and its commit record ends at 0/5000.
//
//	the primary, with that record in pg_wal        accepted
//	the primary, after it has recycled the record  accepted once the probe arrives
//	a clone at 0/6000                              accepted: it forked after the commit
//	a clone at 0/4000, which ran its own 750       refused: it forked before the commit
//
// # Limits
//
// A script has only the guard. If that cannot read the commit record, it accepts these servers once they have passed the
// commit's transaction ID and LSN: one that was set back or copied without a new timeline; a second standby that was promoted
// to the same timeline at the same LSN; and, if the role cannot read the timeline history, another attached server with the
// primary's timeline number. The probe exposes them.
package undoguard
