package doctor

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

func hasStore(r *Report) bool {
	return slices.ContainsFunc(r.Stores, func(s Store) bool { return !s.Absent && s.NodeError == "" }) ||
		slices.ContainsFunc(r.Status.GetNodes(), func(n *pb.NodeStatus) bool { return n.GetHealth().GetStore() != nil })
}

// ReadOnly reports whether the status is that of a node that was started with --read-only.
func ReadOnly(st *pb.StatusResponse) bool {
	return slices.ContainsFunc(st.GetNodes(), func(n *pb.NodeStatus) bool { return n.GetHealth().GetStore().GetState() == "read-only" })
}

// mainLineage returns nil if there is no history yet.
func mainLineage(r *Report) *pb.BranchInfo {
	for _, b := range r.Info.GetBranches() {
		if b.Alias == "main" {
			return b
		}
	}
	return nil
}

// recoverable reports whether some node says that the object store alone can recover a lineage. The nodes compute that
// with backup.Contents.Reach, and a follower may know less than the leader.
func recoverable(r *Report, lineage *pb.BranchInfo) bool {
	hasLayers := func(b *pb.BranchBackup) bool { return b.Branch == lineage.GetNumber() && b.NewestLsn != 0 }
	return lineage.GetStoreNewestLsn() != 0 ||
		slices.ContainsFunc(r.Stores, func(s Store) bool { return slices.ContainsFunc(s.Backups.GetBranches(), hasLayers) })
}

// onlyOlderLineages warns of a backup that lacks main. If that lasts, its lag becomes a fault.
func onlyOlderLineages(r *Report) []Fault {
	main := mainLineage(r)
	hasSome := slices.ContainsFunc(r.Info.GetBranches(), func(b *pb.BranchInfo) bool { return recoverable(r, b) })
	if main == nil || !hasSome || recoverable(r, main) {
		return nil
	}
	return []Fault{{
		Fault:   "the latest commits would be lost with the nodes: the object store has only older lineages",
		Cause:   fmt.Sprintf("main is lineage %d, whose upload is not complete or not intact", main.Number),
		Cure:    afterDeadNodes(r, "wait for the upload: everpage backup now"),
		warning: true,
	}}
}

// afterDeadNodes completes a cure that consists of "everpage backup now", which fails while a node with shards is down.
func afterDeadNodes(r *Report, cure string) string {
	var names []string
	for _, n := range r.Status.GetNodes() {
		if !n.Alive && n.FullShards > 0 {
			names = append(names, n.Name)
		}
	}
	if len(names) == 0 {
		return cure
	}
	return "first start " + strings.Join(names, " and ") + `, or follow the other remedy under "nodes"; then ` + cure
}

func objectStore(r *Report) (list []Fault) {
	isCommon := allFailAlike(r.Stores)
	if isCommon {
		f := storeOutage(r.Stores[0], "the nodes")
		f.Cause = "on node " + f.Node + ": " + f.Cause
		f.Node, f.outage.node = "", ""
		list = append(list, f)
	}
	for _, s := range r.Stores {
		switch {
		case isCommon: // it is reported above
		case s.Absent && hasStore(r):
			list = append(list, Fault{
				Node:  s.Node,
				Fault: "the node has no object store, but other nodes have one",
				Cause: "it was started without --store",
				Cure:  "restart all nodes with the same --store URL",
			})
		case s.fails():
			list = append(list, storeOutage(s, "the node"))
		case s.Backups.GetRestoreError() != "":
			list = append(list, Fault{
				Node:  s.Node,
				Fault: "the node cannot fetch its shards from the object store",
				Cause: s.Backups.RestoreError,
				Cure:  "correct that; the node retries",
			})
		}
		for _, f := range storeProblems(s) {
			if !slices.ContainsFunc(list, func(other Fault) bool { return other.Cause == f.Cause }) { // all nodes see the same
				list = append(list, f)
			}
		}
	}
	return list
}

func (s Store) fails() bool { return s.Denied || s.Error != "" }

// allFailAlike reports whether several nodes were asked, and all fail in the same way. Then the cause is the object store,
// and not a node.
func allFailAlike(stores []Store) bool {
	differs := func(s Store) bool { return !s.fails() || s.Denied != stores[0].Denied }
	return len(stores) > 1 && !slices.ContainsFunc(stores, differs)
}

// storeOutage reports a node that fails to use the object store. who is "the node" or "the nodes".
func storeOutage(s Store, who string) Fault {
	f := Fault{
		Node: s.Node, Fault: who + " cannot use the object store", Cause: s.Error, Cure: "correct that, then run: everpage backup now",
		outage: outage{theStore, s.Node},
	}
	if s.Denied {
		f.Fault = "the object store denies access"
		f.Cure = "provide " + who + " with credentials that can list, read, write and delete objects: " +
			"a role, the shared credentials file, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY (these require a restart). " +
			"Then run: everpage backup now"
	}
	return f
}

func hasExposedSecret(r *Report) bool { return len(exposedSecrets(r)) > 0 }

func exposedSecrets(r *Report) (list []Fault) {
	for _, n := range r.Status.GetNodes() {
		if p := n.GetHealth().GetStore().GetExposedSecret(); p != nil {
			list = append(list, Fault{
				Node:  n.Name,
				Fault: "a password was exposed in the object store",
				Cause: p.What,
				Cure:  p.Remedy,
			})
		}
	}
	return list
}

// backupLag compares the age of what the object store lacks with the intervals that the nodes were given.
func backupLag(r *Report) (list []Fault) {
	if pg.ServerKind(r.Status.GetFollow().GetKind()) == pg.KindReplay { // imported commits arrive old
		return nil
	}
	archiveEvery, backupEvery := 0.0, maxBackupLag.Seconds() // at least an hour in all, as in the alert rule
	for _, n := range r.Status.GetNodes() {
		h := n.GetHealth().GetStore()
		archiveEvery, backupEvery = max(archiveEvery, h.GetArchiveEverySeconds()), max(backupEvery, h.GetBackupEverySeconds())
	}
	exceeds := func(lag, every float64, limit time.Duration) bool { return lag > every+limit.Seconds() }
	if a := leaderArchive(r); exceeds(a.GetLagSeconds(), archiveEvery, maxArchiveLag) {
		list = append(list, Fault{
			Node:  r.Status.GetLeader(),
			Fault: "commits of the last " + seconds(a.LagSeconds) + " are not in the object store",
			Cause: cmp.Or(a.Error, "uploads are slower than WAL is written"),
			Cure:  "correct that, then run: everpage backup now",

			follows: storeOutages(r.Status.GetLeader()),
		})
	}
	for _, s := range r.Stores {
		if b := s.Backups; exceeds(b.GetLagSeconds(), backupEvery, maxBackupLag) {
			list = append(list, Fault{
				Node:  s.Node,
				Fault: "the pages in the object store are " + seconds(b.LagSeconds) + " old",
				Cause: cmp.Or(b.Error, "uploads cannot keep up with page changes, or --backup-rate is too low"),
				Cure:  afterDeadNodes(r, "everpage backup now"),

				follows: storeOutages(s.Node),
			})
		}
	}
	return list
}
