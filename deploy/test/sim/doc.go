// Package sim runs a whole cluster in one process, on the simulated clock of testing/synctest.
//
// The nodes are the real ones, with their default intervals and real disks. The network (package simnet), the object
// store and the primaries (package simpg) are in memory. A script is a list of events, one to a line; events.go has
// them all. [Generate] draws a script from a seed, and [Play] plays one.
//
// Beside the script, each primary commits and a client reads. A ledger records what the cluster has promised: the
// commits that nodes have acknowledged, what it claims of the object store, the retention, kept points and leases.
// These checks apply to every script:
//
//   - A read returns PostgreSQL's own page or an error (reads.go).
//   - No node exits without a reason, or fails to stop (machine.go).
//   - A copy of the object store recovers all that the cluster has claimed of it (drill.go).
//   - So does the copy that "everpage backup copy" makes, also after an interrupted update (secondcopy.go).
//   - Once the faults end, the cluster heals in time, passes doctor, and serves all that it owes (heal.go).
//
// A script fixes the events, but not the schedule of goroutines, so a failure may need several runs to recur.
//
// With "everpage primary", the agents and the sender of their WAL are real too, while their directories and servers are
// simulated. The mount's parser of segment files is left out, and a directory keeps all its WAL when its machine
// crashes. All confirmed commits must form one history (managed.go), a flush needs a majority of an announced quorum,
// and a hung part must be replaced in time (hangs.go). succession.go and managedlosses.go say which commits may be
// lost.
//
// Seeds set no single disk back while an old primary runs, because until that node reaches the others, it does not know
// of the fence. The ledger tells commits apart by their timelines, so seeds never give two servers the same one.
package sim
