package doctor

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

var now = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

// healthy is a report in which nothing is wrong: two nodes, an object store, a primary, a clone.
func healthy() *Report {
	node := func(name string) *pb.NodeStatus {
		return &pb.NodeStatus{
			Name: name, Address: name + ":5430", Alive: true, Version: "1.0", DiskFreeBytes: 50 << 30, ReadableLsn: 10 << 30,
			Health: &pb.NodeHealth{
				ClockUs: now.UnixMicro(), DiskBytes: 100 << 30, VerifiedUs: now.Add(-24 * time.Hour).UnixMicro(),
				Duties: []*pb.Duty{{Name: "follow", LastSuccessUs: now.UnixMicro()}},
				Slots:  []*pb.SlotHealth{{Name: "everpage_main_" + name, RetainedBytes: 1 << 20, SafeBytes: proto.Uint64(1 << 30)}},
			},
		}
	}
	backups := func() *pb.BackupsResponse {
		return &pb.BackupsResponse{
			Archive: &pb.WalArchive{EndLsn: 10 << 30, LagSeconds: 3}, LagSeconds: 60,
			Branches: []*pb.BranchBackup{{Branch: 1, NewestLsn: 9 << 30}},
		}
	}
	return &Report{
		Began: now, Ended: now.Add(100 * time.Millisecond), Version: "1.0",
		Status: &pb.StatusResponse{
			Leader: "node1", Nodes: []*pb.NodeStatus{node("node1"), node("node2")}, Follow: &pb.FollowStatus{State: "streaming", PrimaryLsn: 10<<30 + 1000},
		},
		Info: &pb.InfoResponse{
			Branches: []*pb.BranchInfo{{Number: 1, Alias: "main"}},
			Proof:    &pb.Proof{BeganUs: now.Add(-24 * time.Hour).UnixMicro(), Branch: 1, Lsn: 5 << 30},
		},
		Retention: &pb.RetentionResponse{
			Seconds:  86400,
			Branches: []*pb.BranchHorizon{{Branch: 1, PlannedLsn: 5 << 30, AppliedLsn: 5 << 30, OldestLeaseLsn: 6 << 30, Leases: 1}},
		},
		Primary:      []*pb.Preflight{{Name: "wal_level", Level: "ok"}, {Name: "max_wal_senders", Level: "error", Message: "too few are free"}, {Name: "synchronous_standby_names", Level: "warning"}},
		Stores:       []Store{{Node: "node1", Backups: backups()}, {Node: "node2", Backups: backups()}},
		Clones:       []Clone{{Name: "before", Branch: 1, LSN: 6 << 30}},
		Certificates: []Certificate{{Name: "ann", Ends: now.Add(100 * 24 * time.Hour), Renew: "everpage cert issue ann --role reader"}},
	}
}

// faults are all that a report tells, as "check: fault".
func faults(t *testing.T, r *Report) (list []string) {
	t.Helper()
	for _, c := range Run(r) {
		for _, f := range c.Faults {
			if f.Check != c.Name || f.Fault == "" || f.Cause == "" || f.Cure == "" {
				t.Errorf("%s: something is not said: %+v", c.Name, f)
			}
			list = append(list, f.Check+": "+f.Node+": "+f.Fault+": "+f.Cause+": "+f.Cure)
		}
	}
	return list
}

func TestLeasedCloneBelowTheHorizon(t *testing.T) {
	r := healthy()
	r.Clones[0].LSN, r.Status.Leases = 4<<30, []*pb.LeaseStatus{{Branch: 1, Lsn: 4 << 30, Moment: true}}
	if list := faults(t, r); len(list) != 0 {
		t.Errorf("%q", list)
	}
}

func TestImport(t *testing.T) {
	for state, want := range map[string]int{"detached": 0, "streaming": 0, "waiting": 1} {
		r := healthy()
		f := r.Status.Follow
		f.Kind, f.State, f.Message, f.ConsistentLsn, f.Standby = "replay", state, "why", 1, &pb.StandbyStatus{WalSource: "archive"}
		r.Stores[0].Backups.Archive.LagSeconds = 1e6
		if list := faults(t, r); len(list) != want || len(lagUnchecked(r)) == 0 {
			t.Errorf("%s: faults %q, unchecked %q", state, list, lagUnchecked(r))
		}
	}
}

func TestHealthy(t *testing.T) {
	if list := faults(t, healthy()); len(list) > 0 {
		t.Errorf("%q", list)
	}
	// Nothing is known yet of a node that was just started, and nothing is taken for wrong that could not be had.
	fresh := &Report{Began: now, Ended: now, Status: &pb.StatusResponse{Leader: "node1", Nodes: []*pb.NodeStatus{{Name: "node1", Alive: true}}, Follow: &pb.FollowStatus{State: "detached"}}}
	if list := faults(t, fresh); len(list) != 1 || !strings.Contains(list[0], "everpage attach CONNINFO") {
		t.Errorf("%q", list)
	}
}

// TestEachFault breaks one thing at a time. It is found, by the check that it belongs to, and nothing else is.
func TestEachFault(t *testing.T) {
	second := func(r *Report) *pb.NodeStatus { return r.Status.Nodes[1] }
	for _, c := range []struct {
		what  string
		spoil func(*Report)
		want  string // how the fault begins
		cure  string // what its cure holds
	}{
		{"node away", func(r *Report) { second(r).Alive = false }, "nodes: node2:", "everpage node remove node2"},
		{"no leader", func(r *Report) { r.Status.Leader = "" }, "nodes: ", "force-new-cluster"},
		{"slot missing", func(r *Report) { second(r).Health.Slots[0] = &pb.SlotHealth{Name: "s", Missing: true} }, "slots: node2:", "pg_create_physical_replication_slot('s'"},
		{"slot lost", func(r *Report) { second(r).Health.Slots[0].Lost = true }, "slots: node2:", "everpage info"},
		{"slot nearly lost", func(r *Report) { second(r).Health.Slots[0].RetainedBytes = 4 << 30 }, "slots: node2:", "max_slot_wal_keep_size"},
		{"reads behind", func(r *Report) { second(r).ReadableLsn = 7 << 30 }, "lag: node2:", "everpage status --watch"},
		{"archive behind", func(r *Report) { r.Stores[0].Backups.Archive.LagSeconds = 1000 }, "lag: node1:", "everpage backup now"},
		{"backup behind", func(r *Report) { r.Stores[1].Backups.LagSeconds = 10000 }, "lag: node2:", "everpage backup now"},
		{"disk nearly full", func(r *Report) { second(r).DiskFreeBytes = 9 << 30 }, "disk: node2:", "everpage retention set"},
		{"disk broken", func(r *Report) { second(r).Health.WriteError = "input/output error" }, "disk: node2:", "replace the disk"},
		{"corrupt shards", func(r *Report) { second(r).Health.CorruptShards = 2 }, "disk: node2:", "everpage check --server node2:5430"},
		{"object store denied", func(r *Report) { r.Stores[1].Denied, r.Stores[1].Error = true, "AccessDenied" }, "object store: node2:", "AWS_SECRET_ACCESS_KEY"},
		{"object store away", func(r *Report) { r.Stores[1].Error = "connection refused" }, "object store: node2:", "everpage backup now"},
		{"no conditional writes", func(r *Report) {
			r.Stores[0].Problems = []*pb.StoreProblem{{What: "it ignores If-None-Match", Remedy: "use another"}}
			r.Stores[1].Problems = r.Stores[0].Problems
		}, "object store: node1:", "If-None-Match"},
		{"shards archived", func(r *Report) { r.Stores[1].Backups.RestoreError = "archive storage class" }, "object store: node2:", "archive storage class"},
		{"password exposed", func(r *Report) {
			second(r).Health.Store = &pb.StoreHealth{ExposedSecret: &pb.StoreProblem{What: "stored", Remedy: "change the password"}}
		}, "secrets: node2:", "change the password"},
		{"a duty fails", func(r *Report) { fail(r, "disk") }, "disk: node2:", "the remedy"},
		{"a duty of a newer release fails", func(r *Report) { fail(r, "unknown") }, "duties: node2:", "the remedy"},
		{"slot grows without limit", func(r *Report) { second(r).Health.Slots[0] = &pb.SlotHealth{Name: "s", RetainedBytes: 3 << 30} }, "slots: node2:", "max_slot_wal_keep_size"},
		{"no copy of the key", func(r *Report) { r.Status.Nodes[0].Health.StoreKey, second(r).Health.StoreKey = "a", "a" }, "store key: node1:", "everpage store confirm-copy FILE"},
		{"another key on one node", func(r *Report) {
			r.Status.Nodes[0].Health.StoreKey, r.Status.Nodes[0].Health.StoreKeyCopied = "a", true
			second(r).Health.StoreKey = "b"
		}, "store key: node2:", "everpage store confirm-copy FILE"},
		{"one node without", func(r *Report) { r.Stores[1] = Store{Node: "node2", Absent: true} }, "object store: node2:", "--store URL"},
		{"certificate about to expire", func(r *Report) { r.Certificates[0].Ends = now.Add(24 * time.Hour) }, "certificates:", "everpage cert issue ann --role reader"},
		{"certificate expired", func(r *Report) { r.Certificates[0].Ends = now }, "certificates:", "everpage cert issue ann --role reader"},
		{"replica missing", func(r *Report) { r.Status.MissingReplicas = 3 }, "replicas: ", "everpage serve --data DIR --join"},
		{"replica on its way", func(r *Report) { r.Status.MissingReplicas, r.Status.JoiningReplicas = 3, 3 }, "replicas: ", "everpage shard list"},
		{"horizon past a lease", func(r *Report) { r.Retention.Branches[0].OldestLeaseLsn = 4 << 30 }, "leases: ", "everpage retention show"},
		{"horizon past a clone", func(r *Report) { r.Clones[0].LSN = 4 << 30 }, "leases: ", "everpage clone rm before"},
		{"proof stale", func(r *Report) {
			for _, n := range r.Status.Nodes {
				n.Health.VerifiedUs = now.Add(-40 * 24 * time.Hour).UnixMicro()
			}
		}, "proof: ", "everpage verify"},
		{"no proof", func(r *Report) { r.Status.Nodes[0].Health.VerifiedUs, second(r).Health.VerifiedUs = 0, 0 }, "proof: ", "everpage verify"},
		{"prove stale", func(r *Report) { r.Info.Proof.BeganUs = now.Add(-9 * 24 * time.Hour).UnixMicro() }, "proof: ", "everpage prove"},
		{"prove failed", func(r *Report) { r.Info.Proof.Failure = "index i is corrupt" }, "proof: ", "everpage prove"},
		{"prove failed without a store", func(r *Report) { r.Stores, r.Info.Proof.Failure = nil, "index i is corrupt" }, "proof: ", "everpage prove"},
		{"wal_level", func(r *Report) {
			r.Primary[0] = &pb.Preflight{Name: "wal_level", Level: "error", Message: "minimal, want replica", Remedy: "ALTER SYSTEM SET wal_level = replica;"}
		}, "primary: ", "SET wal_level = replica; Then restart"},
		{"primary away", func(r *Report) { r.Primary, r.PrimaryError = nil, "connection refused" }, "primary: ", "everpage attach"},
		{"following stopped", func(r *Report) { r.Status.Follow.State, r.Status.Follow.Message = "stopped", "another server" }, "primary: ", "everpage attach"},
		{"archive hole", func(r *Report) { r.Stores[0].Backups.Archive.Gaps = []string{"timeline 1 from 0/1 to 0/2"} }, "archive: node1:", "everpage backup now"},
		{"history hole", func(r *Report) { r.Info.Branches[0].Holes = []string{"from 0/1 to 0/2"} }, "archive: ", "max_slot_wal_keep_size"},
		{"damaged pages", func(r *Report) {
			r.Info.Branches[0].Damaged = []*pb.DamagedRelation{{Name: "a.b.c", Pages: 1, Reason: "unknown record"}}
		}, "damage: ", "everpage repair"},
		{"version skew", func(r *Report) { second(r).Version = "1.1" }, "versions: node2:", "restart"},
		{"old command", func(r *Report) { r.Version = "0.9" }, "versions: ", "install"},
		{"clock behind", func(r *Report) { second(r).Health.ClockUs = now.Add(-time.Minute).UnixMicro() }, "clocks: node2:", "timedatectl"},
		{"clock ahead", func(r *Report) { second(r).Health.ClockUs = now.Add(time.Minute).UnixMicro() }, "clocks: node2:", "timedatectl"},
		{"this clock", func(r *Report) { r.Began, r.Ended = now.Add(time.Minute), now.Add(time.Minute+time.Second) }, "clocks: : the clock of this machine", "timedatectl"},
	} {
		r := healthy()
		c.spoil(r)
		if list := faults(t, r); len(list) != 1 || !strings.HasPrefix(list[0], c.want) || !strings.Contains(list[0], c.cure) {
			t.Errorf("%s: %q", c.what, list)
		}
	}
}

func TestIntendedGapsAreNoFaults(t *testing.T) {
	for reason, droppedHours := range map[string]uint32{
		"a new history was asked for":              0,
		"PostgreSQL 17 of system 42 was attached":  0,
		"WAL of timeline 1 from 0/1 on is missing": 24,
	} {
		r := healthy()
		r.Info.Branches[0].Holes = []string{reason + "; lineage 2 begins with a base backup at 0/2"}
		r.Info.Branches[0].DroppedHours = droppedHours
		if list := faults(t, r); len(list) > 0 {
			t.Errorf("%s: %q", reason, list)
		}
	}
}

func fail(r *Report, check string) {
	r.Status.Nodes[1].Health.Duties[0].Failure = &pb.DutyFailure{Check: check, Effect: "it fails", Cause: "an error", Remedy: "the remedy", Fault: true}
}

// TestNeitherFaultNorOK lists, for situations in which nothing is known to be wrong, the checks that must not say "ok".
func TestNeitherFaultNorOK(t *testing.T) {
	for _, c := range []struct {
		what   string
		change func(*Report)
		want   string // "?" marks a check that is incomplete, "!" one that warns
	}{
		{"healthy", func(*Report) {}, ""},
		{"no object store", func(r *Report) { r.Stores = []Store{{Node: "node1", Absent: true}, {Node: "node2", Absent: true}} }, "object store? production!"},
		{"unbounded slot", func(r *Report) { r.Status.Nodes[0].Health.Slots[0].SafeBytes = nil }, "slots!"},
		{"slots not seen", func(r *Report) {
			r.Status.Nodes[0].Health.Slots, r.Status.Nodes[0].Health.SlotsError = nil, "no pg_hba.conf entry"
		}, "slots?"},
		{"silent node", func(r *Report) { r.Status.Nodes[1].Health = nil }, "nodes? slots? disk? lag? duties? versions? clocks?"},
		{"shards without a report of damage", func(r *Report) { r.Info.Branches[0].UninspectedShards = 3 }, "damage?"},
		{"node not reached from here", func(r *Report) { r.Stores[1] = Store{Node: "node2", NodeError: "no route"} }, "object store?"},
		{"versioned bucket", func(r *Report) { r.Stores[0].Problems = []*pb.StoreProblem{{What: "versions", Warning: true}} }, "object store!"},
		{"one failed upload", func(r *Report) { failDuty(r.Status.Nodes[0], "archive", "lag", "an error", retries).Fault = false }, "lag!"},
		{"no duties", func(r *Report) { r.Status.Nodes[0].Health.Duties = nil }, "duties?"},
		{"archive not listed yet", func(r *Report) { r.Stores[0].Backups.Archive = &pb.WalArchive{LagSeconds: 1e6} }, "archive? lag?"},
		{"a former leader's lag", func(r *Report) { r.Stores[1].Backups.Archive.LagSeconds = 1e6 }, ""},
		{"never proved", func(r *Report) { r.Info.Proof = nil }, "proof? production!"},
		{"first backup under way", func(r *Report) {
			for i, n := range r.Status.Nodes {
				n.Health.VerifiedUs, r.Stores[i].Backups.Branches = 0, nil
			}
		}, "lag? proof?"},
		{"a new history is being uploaded", func(r *Report) {
			r.Info.Branches = []*pb.BranchInfo{{Number: 1}, {Number: 2, Alias: "main"}}
		}, "lag? lag! proof?"},
		{"a failover has only WAL", func(r *Report) {
			r.Info.Branches = []*pb.BranchInfo{{Number: 1}, {Number: 2, Parent: 1, Alias: "main", StoreNewestLsn: 10 << 30}}
		}, ""},
		{"another node imports", func(r *Report) { r.Status.Follow.State, r.Status.Nodes[1].FollowState = "waiting", "importing" }, "lag?"},
		{"rare backups", func(r *Report) {
			r.Status.Nodes[0].Health.Store, r.Stores[0].Backups.LagSeconds = &pb.StoreHealth{BackupEverySeconds: 86400}, 50000
		}, ""},
		{"large disk", func(r *Report) { r.Status.Nodes[0].Health.DiskBytes, r.Status.Nodes[0].DiskFreeBytes = 20<<40, 1<<40 }, ""},
		{"all walsenders are ours", func(r *Report) {
			r.Primary = append(r.Primary, &pb.Preflight{Name: "replication connection", Level: "error", Sqlstate: "53300"})
		}, ""},
	} {
		r := healthy()
		c.change(r)
		var got []string
		for _, result := range Run(r) {
			if len(result.Unchecked) > 0 {
				got = append(got, result.Name+"?")
			}
			if len(result.Warnings) > 0 {
				got = append(got, result.Name+"!")
			}
			if !hasStore(r) && strings.Contains(result.What, "backup") {
				t.Errorf("%s: %s", c.what, result.What)
			}
		}
		if list := faults(t, r); strings.Join(got, " ") != c.want || len(list) > 0 {
			t.Errorf("%s: %q, want %q; faults %q", c.what, got, c.want, list)
		}
	}
}
