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
	for _, s := range r.Stores {
		switch {
		case s.Absent && hasStore(r):
			list = append(list, Fault{
				Node:  s.Node,
				Fault: "the node has no object store, but other nodes have one",
				Cause: "it was started without --store",
				Cure:  "restart all nodes with the same --store URL",
			})
		case s.Denied:
			list = append(list, Fault{
				Node: s.Node, Fault: "the object store denies access", Cause: s.Error,
				Cure: "provide the node with credentials that can list, read, write and delete objects: " +
					"a role, the shared credentials file, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY (these require a restart). " +
					"Then run: everpage backup now",
				outage: outage{theStore, s.Node},
			})
		case s.Error != "":
			list = append(list, Fault{
				Node:  s.Node,
				Fault: "the node cannot use the object store",
				Cause: s.Error,
				Cure:  "correct that, then run: everpage backup now",

				outage: outage{theStore, s.Node},
			})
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
	return mergeStoreOutages(list, len(r.Stores))
}

// mergeStoreOutages makes one fault of those of several nodes, if all that were asked fail in the same way. Then the
// cause is the object store, and not a node.
func mergeStoreOutages(list []Fault, asked int) []Fault {
	isOutage := func(f Fault) bool { return f.outage.of == theStore }
	first := slices.IndexFunc(list, isOutage)
	if first < 0 || asked < 2 {
		return list
	}
	merged := list[first]
	others := slices.DeleteFunc(slices.Clone(list), func(f Fault) bool { return isOutage(f) && f.Fault == merged.Fault })
	if len(list)-len(others) < asked {
		return list
	}
	merged.Fault = strings.Replace(merged.Fault, "the node ", "the nodes ", 1)
	merged.Cause = "on node " + merged.Node + ": " + merged.Cause
	merged.Cure = strings.Replace(merged.Cure, "the node ", "the nodes ", 1)
	merged.Node, merged.outage.node = "", ""
	return slices.Insert(others, 0, merged)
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
