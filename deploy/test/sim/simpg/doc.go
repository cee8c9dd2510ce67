// Package simpg is the primary of a simulated cluster. It speaks PostgreSQL's protocol on any network, also inside a
// testing/synctest bubble, and knows what every page must look like after every commit.
//
// A real server runs a workload once (workload.go, record*.go). The recording (recording.go) consists of steps. A step
// is one transaction, with the maintenance before it: its WAL records, and the pages that the real server had afterwards.
// Step 0 is the state before the workload.
//
// A Server plays one step for each Commit (play.go). It appends the records to WAL of its own (walbuffer.go), with the
// current time, so it can put checkpoints, base backups and timeline switches between any two steps. After a failover it
// plays the lost steps again. Their pages differ nevertheless, because each row version has a marker that names the
// system and timeline on which it was written.
//
// The recorded pages, with those markers and LSNs, are the oracle (commit.go) and the content of base backups
// (backup.go). Everpage's redo has no part in them.
//
// A session (session.go) answers the queries about the server's state (queries.go, slots.go), and streams WAL
// (walsender.go). Other queries get the real server's recorded answer, or else an error and an entry in Server.Unknown.
//
// A Server differs from PostgreSQL in these ways:
//
//   - Transactions neither overlap nor abort, and all WAL is flushed at once.
//   - A base backup is a snapshot, so it has no torn pages. No server can run on it, because it lacks most catalogs.
//   - Only recorded checkpoints are followed by full-page images.
//   - A stop is immediate, but does not set slots back. A clean shutdown takes several calls (pause.go).
//   - The configuration files and pg_settings never change.
package simpg
