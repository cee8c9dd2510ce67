// Package survey knows where the WAL of a lineage is, and chooses where a node gets what it lacks. It moves no WAL:
// follow/fetch.go acts on its choices. Only ask.go calls other nodes; the rest is pure.
//
// # Who has WAL
//
//	the primary          until no slot retains it; what it has said is the Need of a Survey
//	the nodes            in their spools, until they trim them; each node is a Holder
//	the archive          in the object store, until retention deletes it
//	a restore command    in the user's own archive; any node may have one
//
// # Where a node's WAL ends
//
// That depends on the question, so Positions has a name for each answer:
//
//	Spooled   How much can it send?
//	Readable  How much would a copy of its page store have?
//	End       How much does it know to exist?
//	Durable   How much is it sure to have after a crash?
//	Next      From where does it need WAL?
//
// On a node that streams, all but Readable are equal. They differ while a spool is closed, and after a lineage was
// copied. A node that has copied one at 500 has an End of 500, but nothing to send. It fills its spool from the start of
// that segment, so Spooled and Next may then be 450.
//
// # What counts as evidence
//
// Positions are lower bounds. They prove that a node has no more only if it is Certain, which a silent node never is.
// Nodes do not report where their spools begin, and archives report nothing. Only an Attempt to fetch therefore shows
// whether a holder has the next WAL, and a search alternates between Choose and an attempt until there is a verdict.
//
// For example, the primary has removed the WAL after 500, and the leader has the peers a and b:
//
//	FromPeer a    a has nothing after 500: Exhausted
//	FromPeer b    b is down: Inconclusive
//	FromArchive   Exhausted
//	FromRestore   there is no command: Exhausted
//	Wait          b may have acknowledged later commits; had it answered like a, the verdict would be Gone
package survey
