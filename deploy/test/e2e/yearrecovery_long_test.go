//go:build long

package e2e

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"everpage/deploy/test/s3test"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// This file has the events of TestYearOfOperation that recover from the bucket.

// drill recovers on a spare machine beside the live cluster, at first without --read-only by mistake.
func (o *operation) drill() {
	_, err := o.launch("--recover", "--recover-force=false")
	if err == nil || !strings.Contains(err.Error(), "--read-only") {
		o.t.Fatalf("--recover beside a live cluster must be refused, and suggest --read-only: %v", err)
	}
	o.readFromBucket()
}

// readFromBucket checks all moments on a read-only node, which must neither write to the bucket nor get a slot.
func (o *operation) readFromBucket() {
	o.awaitArchive()
	o.bucket.SetQuirk(func(w http.ResponseWriter, r *http.Request) bool {
		if !strings.HasPrefix(r.URL.Path, "/read-only") {
			return false
		}
		if strings.Contains(r.URL.Query().Get("prefix"), "/wal/") { // so slow that each listing shows more WAL
			return retry.Sleep(r.Context(), 900*time.Millisecond) != nil
		}
		if r.Method == http.MethodGet || r.Method == http.MethodHead {
			return false
		}
		o.t.Errorf("the read-only node sent %s %s", r.Method, r.URL)
		return s3test.Refuse(w, http.StatusForbidden, "AccessDenied", "")
	})
	defer o.bucket.SetQuirk(nil)

	spare := o.addNode("--recover", "--read-only", "--store", o.bucket.URL("read-only", yearPrefix))
	o.checkMoments(spare)
	o.checkLatest(spare)
	slots := o.value(fmt.Sprintf("select count(*) from pg_replication_slots where slot_name = 'everpage_main_%s'", spare.name))
	if slots != "0" {
		o.t.Fatal("the read-only node has a slot on the primary")
	}
	o.destroy(spare)
}

// checkLatest requires that the latest state includes the newest moment, and is found although the archive keeps growing.
func (o *operation) checkLatest(n *operatedNode) {
	ctx, cancel := context.WithTimeout(o.t.Context(), patience)
	defer cancel()
	var latest struct{ LSN pg.LSN }
	noError(o.t, n.JSON(ctx, &latest, "lsn"))
	if newest := o.moments[len(o.moments)-1]; latest.LSN < newest.lsn {
		o.t.Fatalf("the latest state is %s, which precedes %s", latest.LSN, newest)
	}
}

// recoverCluster starts the first node of a new cluster. It sometimes takes the time to watch the old one's heartbeat.
func (o *operation) recoverCluster() *operatedNode {
	force := fmt.Sprint("--recover-force=", o.rng.IntN(4) > 0)
	o.logf("recovering with %s", force)
	return o.addNode("--recover", force)
}

// loseAllNodes loses nothing of the model: the primary still has the WAL that was not archived.
func (o *operation) loseAllNodes() {
	o.destroy(o.nodes...)
	o.recoverCluster()
	o.fillCluster()
}

// loseNodesAfterForks loses the nodes before they have uploaded the last pages of a lineage that the primary has
// abandoned. Only the archived WAL has its kept point.
func (o *operation) loseNodesAfterForks() {
	o.setPolicy(yearPolicyByTime)
	early := o.work()
	o.switchOver()
	o.record()
	o.insist("backup", "now")
	o.suspendUploadsOfPages()
	if o.rng.IntN(2) == 0 {
		o.logf("with a lineage that has no layers")
		o.switchOver()
	}
	o.keep(o.work())

	n := o.anyNode()
	o.restoreInPlace(n, early, o.targetOf(n, early)...)
	o.work()
	o.awaitArchive()
	o.kill(o.nodes...)
	o.bucket.SetQuirk(nil)
	o.loseAllNodes()
}

// loseNodesAndPrimary follows the manual without a pause. The new primary must have every archived commit, although the
// node has much WAL to replay.
func (o *operation) loseNodesAndPrimary() {
	o.suspendUploadsOfPages()
	o.sql("create table scratch as select generate_series(1, 500000)", "drop table scratch")
	o.work()
	last := o.strikeDisaster()
	o.restoreInPlace(o.recoverCluster(), last)
	o.fillCluster()
}

// loseNodesPrimaryAndSegment also damages the only copy of a WAL segment. That costs the moments from there on, and no
// others. The loss must be reported.
func (o *operation) loseNodesPrimaryAndSegment() {
	o.suspendUploadsOfPages()
	intact := o.work()
	finishSegment(o.t, o.primary)
	segment := finishSegment(o.t, o.primary)
	o.work()
	o.strikeDisaster()
	o.logf("damaging segment %s", segment)
	for _, key := range o.objects("wal") {
		if strings.Contains(key, segment) {
			o.bucket.Damage(key)
		}
	}
	lost, err := wal.ParseSegmentName(segment, yearSegment)
	noError(o.t, err)
	o.lostSegments = append(o.lostSegments, lost)
	o.moments = o.moments[:slices.Index(o.moments, intact)+1]

	n := o.recoverCluster()
	if !strings.Contains(n.Log(), segment) {
		o.t.Fatalf("the recovery does not name the damaged segment %s", segment)
	}
	eventually(o.t, "doctor reports the loss", func() (bool, string) {
		faults := examined(o.t, n.Node)
		return slices.ContainsFunc(faults, func(f fault) bool { return f.Duty == "recover" }), fmt.Sprintf("%+v", faults)
	})
	o.restoreInPlace(n, intact, o.targetOf(n, intact)...)
	noError(o.t, os.Rename(filepath.Join(n.Data(), "recovery-losses.json"), filepath.Join(n.Data(), "recovery-losses.accepted")))
	eventually(o.t, "the node deletes the damaged segment by itself", func() (bool, string) {
		left := slices.DeleteFunc(o.objects("wal"), func(key string) bool { return !strings.Contains(key, segment) })
		return len(left) == 0, fmt.Sprint(left)
	})
	o.fillCluster()
}

// suspendUploadsOfPages leaves the following commits to the archived WAL alone, as between two uploads. They do not
// push older moments out of the retention.
func (o *operation) suspendUploadsOfPages() {
	o.setPolicy(yearPolicyByTime)
	o.keep(o.record()) // waits for a root, which has the policy too
	o.bucket.SetQuirk(func(w http.ResponseWriter, r *http.Request) bool {
		if r.Method != http.MethodPut || !strings.Contains(r.URL.Path, "/layers/") {
			return false
		}
		return s3test.Refuse(w, http.StatusServiceUnavailable, "SlowDown", "")
	})
}

// strikeDisaster destroys the primary and the nodes once the last commit is archived, and returns that moment.
func (o *operation) strikeDisaster() *recordedMoment {
	o.load.pause.Lock()
	defer o.load.pause.Unlock()
	last := o.observe()
	o.awaitArchive()
	o.destroy(o.nodes...)
	noError(o.t, o.primary.Close())
	o.bucket.SetQuirk(nil)
	return last
}
