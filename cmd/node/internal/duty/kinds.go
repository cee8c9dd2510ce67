package duty

// Kind names a duty. The names appear in JSON output and as metric labels, so they must not change.
type Kind string

// The duties of a node.
const (
	Follow       Kind = "follow"        // receive and ingest the primary's WAL
	Attach       Kind = "attach"        // apply a setting to a new cluster; the subject names it
	Settings     Kind = "settings"      // compare such a setting with the cluster's state
	Standby      Kind = "standby"       // check that a followed standby receives WAL
	Commits      Kind = "commits"       // acknowledge the primary's commits as a synchronous standby
	Slots        Kind = "slots"         // drop replication slots that are no longer needed
	Reconcile    Kind = "reconcile"     // check that the object store is this cluster's, and not newer than its state
	Archive      Kind = "archive"       // upload WAL
	ArchiveOld   Kind = "archive-old"   // upload the rest of a timeline that the primary has left
	HoldSlot     Kind = "hold-slot"     // advance the slot that retains WAL for the archive
	Upload       Kind = "upload"        // upload the source's pages
	UploadBranch Kind = "upload-branch" // upload a branch
	Repair       Kind = "repair"        // upload missing and damaged objects again
	Recover      Kind = "recover"       // what --recover could not bring back
	Branch       Kind = "branch"        // accept, copy and ingest the WAL of a branch
	StartBranch  Kind = "start-branch"  // start the server of a branch
	Trim         Kind = "trim"          // remove versions that the object store has
	Fill         Kind = "fill"          // fetch the shards that are assigned to the node
	Budget       Kind = "budget"        // stay within the disk budget
	Backlog      Kind = "backlog"       // keep up with the write load; the subject names the stage
	Collect      Kind = "collect"       // garbage collection
	Retention    Kind = "retention"     // advance horizons and collections at all; the subject names what has stopped
	Maintain     Kind = "maintain"      // any other recurring task for a source; the subject names it
	Node         Kind = "node"          // the same for the node as a whole
	Housekeeping Kind = "housekeeping"  // a task that neither the history nor its backup depends on
	Clock        Kind = "clock"         // watch the primary's commit times for jumps
	Verify       Kind = "verify"        // the last run of everpage verify
	Prove        Kind = "prove"         // the last run of everpage prove
	Copy         Kind = "copy"          // the last run of everpage backup copy; the subject is its destination
)

const (
	retried   = "correct that; the node retries"
	backupNow = "correct that, then run: everpage backup now"
	refill    = "if another node reports that the shard has lost its last replica, follow that remedy; otherwise start any node that is down, " +
		"and check this node's disk and its connections to the other nodes and the object store; the node retries"
)

var kinds = map[Kind]struct{ check, effect, remedy string }{
	Follow: {"primary", "WAL is not being received or ingested", retried},
	Standby: {"primary", "the followed standby is not receiving WAL, so new commits are not being recorded",
		"see the standby's log, and check its primary_conninfo and the network; a delayed standby reconnects only after replaying the WAL that it has"},
	Commits: {"primary", "commits on the primary are waiting for a synchronous standby", "start that standby, or change synchronous_standby_names on the primary"},
	Slots:   {"slots", "a replication slot that is no longer needed retains WAL", retried},
	Archive: {"lag", "WAL is not being archived, so the primary retains it and its disk fills", backupNow},
	HoldSlot: {"slots", "the slot that retains WAL for the archive is not advancing, so the primary's disk fills",
		"allow the role used by everpage attach to open an SQL connection to the primary: check pg_hba.conf, dbname and the CONNECT privilege"},
	Reconcile:    {"object store", "the node has not reconciled with the object store, and writes nothing there", retried},
	ArchiveOld:   {"lag", "the WAL of an old timeline is not being archived", backupNow},
	Upload:       {"lag", "pages are not being uploaded to the object store", backupNow},
	UploadBranch: {"duties", "a branch is not being uploaded to the object store", backupNow},
	Branch:       {"duties", "the WAL of a branch is not being stored or ingested", retried},
	StartBranch:  {"duties", "the server of a branch cannot start", "correct that, then connect to the branch again"},
	Trim:         {"disk", "old versions are not being removed from the node", retried},
	Fill:         {"replicas", "the node cannot fetch its shards", refill},
	Budget:       {"disk", "the node cannot keep its disk budget", "run everpage backup now, so that more can be evicted, or restart the node with a larger --disk-budget"},
	Backlog:      {"disk", "the node's disk is filling because a stage is falling behind", retried},
	Collect:      {"duties", "garbage collection is failing", retried},
	Retention:    {"duties", "retention has stopped, so expired history is not being deleted", "correct that, then run: everpage gc"},
	Maintain:     {"duties", "a background task is failing", retried},
	Node:         {"nodes", "a background task is failing", retried},
	Housekeeping: {"duties", "a background task is failing", retried},
	Clock:        {"clocks", "a clock has jumped or is wrong", "run on the machine whose clock is wrong: timedatectl set-ntp true"},
	Verify:       {"proof", "the last run of everpage verify found a problem", "correct that, then run: everpage verify"},
	Prove:        {"proof", "the last run of everpage prove found a problem", "correct that, then run: everpage prove"},
	Copy:         {"object store", "a copy of the object store is stale or damaged", "run everpage backup copy again"},

	Attach:   {"primary", "a setting could not be applied yet", retried},
	Settings: {"nodes", "a setting differs from the cluster's state", retried},

	Recover: {"archive", "the recovery from the object store was incomplete", retried},
	Repair: {"archive", "the backup is damaged, and no node could repair it",
		"start all nodes, or restore the objects from a copy of the object store; then run everpage backup now. If they are lost, " +
			"a recovery with --recover --recover-verify rebuilds the pages whose WAL is still archived. Otherwise " +
			"take a new base backup with everpage attach CONNINFO --new-history, and drop the damaged history when it is no longer needed"},
}

// Check names the check of "everpage doctor" under which the duty's failures appear.
func (k Kind) Check() string { return kinds[k].check }
