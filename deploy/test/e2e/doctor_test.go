package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"everpage/deploy/test/nodetest"
)

type fault struct {
	Check, Node, Duty, Fault, Cause, Cure string
	Effects                               []struct{ Check, Effect, Cause string }
}

// examined is what everpage doctor finds wrong, apart from how full this machine's disk is. Its exit code must agree with that.
func examined(t *testing.T, n *nodetest.Node) (list []fault) {
	t.Helper()
	r := n.Run(t.Context(), "doctor", "-o", "json", "--timeout", "20s", "--clones", filepath.Join(t.TempDir(), "none"))
	var v struct {
		Healthy bool
		Checks  []struct{ Faults []fault }
	}
	if err := json.Unmarshal([]byte(r.Stdout), &v); err != nil {
		t.Fatalf("everpage doctor: exit code %d, %v: %s%s", r.Code, err, r.Stdout, r.Stderr)
	}
	for _, c := range v.Checks {
		list = append(list, c.Faults...)
	}
	if v.Healthy != (len(list) == 0) || r.Code != min(len(list), 1) {
		t.Errorf("exit code %d, healthy %v: %+v", r.Code, v.Healthy, list)
	}
	return slices.DeleteFunc(list, func(f fault) bool { return f.Fault == "the disk is nearly full" })
}

func healthy(t *testing.T, n *nodetest.Node, when string) {
	t.Helper()
	eventually(t, "the doctor finds nothing "+when, func() (bool, string) {
		list := examined(t, n)
		return len(list) == 0, fmt.Sprintf("%+v", list)
	})
}

// diagnosed waits for a fault of a check that holds a text, or such an effect of another fault, and returns it.
func diagnosed(t *testing.T, n *nodetest.Node, check, text string) (found fault) {
	t.Helper()
	eventually(t, fmt.Sprintf("the doctor finds %q", text), func() (bool, string) {
		list := examined(t, n)
		for _, f := range list {
			for _, e := range f.Effects {
				list = append(list, fault{Check: e.Check, Fault: e.Effect, Cause: e.Cause, Cure: f.Cure})
			}
		}
		for _, f := range list {
			if f.Check == check && strings.Contains(f.Fault, text) {
				t.Logf("%+v", f)
				found = f
				return true, ""
			}
		}
		return false, fmt.Sprintf("%+v", list)
	})
	return found
}

// TestDoctor_Slow breaks a deployment in one way after the other. Each fault is found, and gone once its cure was taken.
func TestDoctor_Slow(t *testing.T) {
	t.Parallel()
	s, b := newPrimary(t), newBackedUp(t, "--wal-keep-size", "1")
	if f := diagnosed(t, b.node, "primary", "no primary is attached"); !strings.Contains(f.Cure, "everpage attach") {
		t.Errorf("%+v", f)
	}
	pgbench(t, s, "-i", "-s", "1")
	attach(t, b.node, s)
	caughtUp(t, b.node, s)
	b.node.Must(t, "backup", "now")
	if f := diagnosed(t, b.node, "proof", "never verified"); f.Cure != "everpage verify" {
		t.Errorf("%+v", f)
	}
	b.node.Must(t, "verify")
	healthy(t, b.node, "after everpage verify")

	// The node makes a missing slot again, unless others have taken its place.
	s.MustSQL(t, "postgres", `select pg_create_physical_replication_slot('other' || i) from generate_series(1,
		current_setting('max_replication_slots')::int - (select count(*) from pg_replication_slots)::int) i`,
		"select pg_drop_replication_slot('everpage_main_hold'), pg_create_physical_replication_slot('other')")
	if f := diagnosed(t, b.node, "slots", "everpage_main_hold is missing"); !strings.Contains(f.Cure, "pg_create_physical_replication_slot('everpage_main_hold'") {
		t.Errorf("%+v", f)
	}
	s.MustSQL(t, "postgres", "select pg_drop_replication_slot(slot_name) from pg_replication_slots where slot_name like 'other%'")
	healthy(t, b.node, "once the slot has room again")

	restart := func(env ...string) {
		t.Helper()
		noError(t, b.node.Stop())
		b.node.SetBinary(everpage, append(b.s3.Env(), env...)...)
		noError(t, b.node.StartAgain(t.Context()))
	}
	restart("AWS_SECRET_ACCESS_KEY=wrong")
	diagnosed(t, b.node, "object store", "denies access")
	restart()
	healthy(t, b.node, "with the right keys")

	other := nodetest.New(t, nodetest.Config{Binary: everpage, Data: filepath.Join(t.TempDir(), "node2"), Env: b.s3.Env(),
		Args: append([]string{"--segment-blocks", "64", "--node", "node2", "--join", b.node.Address()}, b.args...)})
	eventually(t, "node2 has all shards", func() (bool, string) {
		list := nodeList(t, b.node)
		return len(list) == 2 && list[1].Full == list[0].Full && list[1].Joining == 0, fmt.Sprintf("%+v", list)
	})
	healthy(t, b.node, "with two nodes")
	other.Kill9()
	diagnosed(t, b.node, "nodes", "does not respond")
	diagnosed(t, b.node, "replicas", "are missing")
	if list := examined(t, b.node); len(list) != 1 {
		t.Errorf("a dead node is not one fault: %+v", list)
	}
	noError(t, other.StartAgain(t.Context()))
	healthy(t, b.node, "once node2 is back")
	noError(t, other.Stop())
	b.node.Must(t, "node", "remove", "node2")

	// A server has no slots while its wal_level is minimal, and takes no replication connection.
	noError(t, b.node.Stop())
	s.MustSQL(t, "postgres", "select pg_drop_replication_slot(slot_name) from pg_replication_slots", "alter system set wal_level = minimal", "alter system set max_wal_senders = 0")
	noError(t, s.Restart(t.Context()))
	noError(t, b.node.StartAgain(t.Context()))
	if f := diagnosed(t, b.node, "primary", "wal_level is misconfigured"); !strings.Contains(f.Cure, "SET wal_level = replica") {
		t.Errorf("%+v", f)
	}
}

// TestDoctorFindsMissingWAL_Slow: a segment of the archive is deleted that the node does not have any more.
func TestDoctorFindsMissingWAL_Slow(t *testing.T) {
	t.Parallel()
	s, b := newPrimary(t), newBackedUp(t, "--wal-keep-size", "1", "--backup-every", "1h")
	attach(t, b.node, s)
	s.MustSQL(t, "postgres", "create table t (i int)")
	caughtUp(t, b.node, s)
	b.node.Must(t, "backup", "now") // a recovery needs all WAL from here on
	for range 4 {
		s.MustSQL(t, "postgres", "insert into t values (1)", "select pg_switch_wal()")
	}
	s.MustSQL(t, "postgres", "insert into t values (2)")
	end := archivedAll(t, b.node, s)
	b.node.Must(t, "verify")
	healthy(t, b.node, "while the archive is whole")

	archived := segmentsBelow(t, b.s3.Path("history", "cluster"))
	if len(archived) < 4 {
		t.Fatalf("the archive has %q", archived)
	}
	victim := archived[len(archived)-3]
	eventually(t, "the node lets go of the WAL that the archive has", func() (bool, string) {
		own := segmentsBelow(t, b.node.Data())
		return !slices.ContainsFunc(own, func(p string) bool { return segmentOf(p) <= segmentOf(victim) }), fmt.Sprintf("%q", own)
	})
	noError(t, b.node.Stop())
	objects, err := filepath.Glob(filepath.Join(filepath.Dir(victim), segmentOf(victim)+"*")) // the segment, and pieces of it
	if err != nil || len(objects) == 0 {
		t.Fatal(objects, err)
	}
	for _, o := range objects {
		noError(t, os.RemoveAll(o))
	}
	noError(t, b.node.StartAgain(t.Context()))
	if f := diagnosed(t, b.node, "archive", "WAL is missing in the object store"); !strings.Contains(f.Cure, "everpage backup now") {
		t.Errorf("%+v", f)
	}
	b.node.Must(t, "backup", "now")
	b.node.Must(t, "verify")
	healthy(t, b.node, "after the remedy")

	// The archiver finds the gap again whenever it starts.
	noError(t, b.node.Stop())
	noError(t, b.node.StartAgain(t.Context()))
	eventually(t, "the archiver has listed the archive", func() (bool, string) {
		archive := backupList(t, b.node).Archive
		return archive.End >= end, fmt.Sprintf("%+v", archive)
	})
	healthy(t, b.node, "after a restart")
}

var segmentRE = regexp.MustCompile(`^[0-9A-F]{24}`)

func segmentOf(path string) string { return segmentRE.FindString(filepath.Base(path)) }

// segmentsBelow are the files below a directory that are named like segments of WAL, in order.
func segmentsBelow(t *testing.T, dir string) (list []string) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			if errors.Is(err, fs.ErrNotExist) { // the node goes on
				return nil
			}
			return err
		}
		if segmentOf(path) != "" && !slices.ContainsFunc(list, func(p string) bool { return segmentOf(p) == segmentOf(path) }) {
			list = append(list, path)
		}
		return nil
	})
	noError(t, err)
	slices.SortFunc(list, func(a, b string) int { return strings.Compare(segmentOf(a), segmentOf(b)) })
	return list
}

func TestDoctorIsNotAuditedAsAnAttach_Slow(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.Must(t, "attach", newPrimary(t).URI("postgres"))
	n.Run(t.Context(), "doctor", "--clones", t.TempDir())
	if calls := strings.Count(n.Log(), "call=AdminService/Attach"); calls != 1 {
		t.Errorf("the audit log has %d attaches, want 1:\n%s", calls, n.Log())
	}
}
