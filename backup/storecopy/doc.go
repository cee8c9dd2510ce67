// Package storecopy makes and updates a second object store, from which a cluster can be recovered.
//
// The original is the store that is read. Its cluster may be running, knows nothing of the reader, and deletes objects at
// any time. The copy is the store that is written. It gets the layers, manifests and WAL byte for byte, but has a claim and
// roots of its own. The claim keeps every cluster from writing there, until a recovery supersedes it.
//
// An update works in rounds. Each one starts from scratch, and finds what earlier ones have transferred:
//
//  1. It surveys the copy and then the original (survey.go). In that order, a healthy original is never the older one.
//  2. It checks that the original continues the copy (descent.go), and claims the copy (claim.go).
//  3. It works out which objects the original's roots need (needs.go, wal.go), and transfers them (transfer.go).
//  4. It checks that damage does not make the new roots recover less than the old ones (outlook.go).
//  5. It writes the roots, that of the default source last (publish.go).
//
// A fault is an object that is missing or corrupt in the original. The cluster may merely have replaced it, so a fault
// starts another round. One that several rounds in a row find is damage. A corrupt object of the copy is remembered there,
// for later updates (suspects.go).
//
// There is no lock. A root has the number after the one that the round surveyed, and cannot be overwritten, so of two
// concurrent updates one starts another round. prune.go explains why neither deletes what the other needs.
package storecopy
