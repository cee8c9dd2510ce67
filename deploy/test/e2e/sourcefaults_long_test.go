//go:build long

package e2e

import (
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

var fleetMajors = flag.String("sources-majors", "14,15,16,17,18,19", "PostgreSQL `majors` of TestSourcesUnderFaults, at least two")

// TestSourcesUnderFaults has three nodes follow a primary of each major, and a copy of one of them, under a load whose
// commits wait for two nodes. The seed decides which source and which node each fault hits.
func TestSourcesUnderFaults(t *testing.T) {
	f := newFleet(t, everpage)
	var majors []int
	for text := range strings.SplitSeq(*fleetMajors, ",") {
		major, err := strconv.Atoi(text)
		noError(t, err)
		majors = append(majors, major)
	}
	if len(majors) < 2 {
		t.Fatal("-sources-majors must list at least two majors")
	}
	f.random.Shuffle(len(majors), func(i, j int) { majors[i], majors[j] = majors[j], majors[i] })
	began := time.Now()
	step := func(what string) { t.Logf("%s: %s", time.Since(began).Round(time.Second), what) }

	step("attach")
	original, copied := f.addAll(majors[1:])
	f.proceed()
	f.mark(f.sources...)
	f.checkSameLSN(original, copied)

	step("kill each node, then all")
	for _, i := range f.random.Perm(3) {
		f.kill(i)
		f.proceed()
		f.revive()
	}
	f.kill(0, 1, 2)
	f.revive()
	f.proceed()
	f.settle(f.sources...)

	step("a failover during the base backup of another source")
	f.duringBaseBackup("late", f.newPrimary(majors[0]), func() {
		f.failover(f.sources[f.random.IntN(len(f.sources))])
	})
	f.proceed()
	f.mark(f.sources...)

	step("a dead primary and a detach")
	order := f.random.Perm(len(f.sources))
	dead, detached := f.sources[order[0]], f.sources[order[1]]
	f.killPrimary(dead)
	f.detach(detached)
	f.proceed()
	f.mark(f.busy()...)

	step("verify")
	f.verify()

	step("lose all nodes")
	for _, s := range []*fleetSource{dead, detached} { // no primary can send their last WAL again
		f.anyNode(s).Must(t, "backup", "now", "--quiet")
	}
	f.loseAllNodes()
	f.verify()

	step("two new nodes join the recovered one")
	f.revive()
	f.waitReplicated()
	f.proceed()

	step("the dead and the detached primary return")
	noError(t, dead.primary.StartAgain(t.Context()))
	attach(t, f.anyNode(detached), detached.primary)
	setSynchronous(t, detached.primary, fleetQuorum)
	f.startWriter(dead)
	f.startWriter(detached)
	f.proceed()
	f.mark(f.sources...)

	step("compare with the stopped primaries")
	for _, s := range f.sources {
		f.checkRestore(s, s.moments[len(s.moments)-1])
	}
	f.finish()
}

// TestSourcesBesideAnUnknownRecord has one source write a record that the nodes cannot redo. The others must not notice,
// neither then nor while a newer release repairs that source.
func TestSourcesBesideAnUnknownRecord(t *testing.T) {
	old, err := older()
	noError(t, err)
	f := newFleet(t, old, "EVERPAGE_REFUSE=Storage/TRUNCATE")
	for _, name := range []string{"default", "billing", "shop"} {
		f.add(name, f.newPrimary(pgtest.DefaultMajor))
	}
	f.proceed()
	f.mark(f.sources...)

	damaged := f.sources[f.random.IntN(len(f.sources))]
	others := slices.DeleteFunc(slices.Clone(f.sources), func(s *fleetSource) bool { return s == damaged })
	write(t, damaged.primary, []string{"insert into log select generate_series(1, 5000)", "delete from log", "vacuum log"})
	f.proceed()
	refused(t, f.anyNode(damaged), 1, []string{"public.log"}, "restore", filepath.Join(t.TempDir(), "refused"))
	f.mark(others...)
	f.verify()
	for _, s := range others {
		if text := f.anyNode(s).Must(t, "repair", "--dry-run"); !strings.Contains(text, "nothing is damaged") {
			t.Errorf("source %s, beside the damage of source %s:\n%s", s.name, damaged.name, text)
		}
	}

	for i, n := range f.cluster.Nodes {
		f.kill(i)
		n.SetBinary(everpage)
		f.revive()
		f.proceed()
	}
	for _, n := range f.up(damaged) {
		f.await("source "+damaged.name+" is repaired", func() error {
			if r := n.Run(t.Context(), "repair", "--dry-run"); !strings.Contains(r.Stdout, "nothing is damaged") {
				return fmt.Errorf("%+v", r)
			}
			return nil
		})
	}
	f.proceed()
	f.finish()
}

// addAll attaches a primary of each major, and a cold copy of the first one. They differ in WAL segment size and data
// checksums. Any of them may become the default source.
func (f *fleet) addAll(majors []int) (original, copied *fleetSource) {
	var primaries []*pgtest.Server
	var names []string
	for i, major := range majors {
		var initdb []string
		if i%2 == 0 {
			initdb = []string{"--wal-segsize=1", "--data-checksums"}
		}
		primaries, names = append(primaries, f.newPrimary(major, initdb...)), append(names, fmt.Sprintf("pg%d", major))
	}
	first, dir := primaries[0], filepath.Join(f.t.TempDir(), "copy")
	noError(f.t, first.Stop(f.t.Context(), pgtest.Fast))
	noError(f.t, first.CopyCold(dir))
	noError(f.t, first.StartAgain(f.t.Context()))
	primaries, names = append(primaries, restoredServerOf(f.t, majors[0], dir)), append(names, "copy")
	names[f.random.IntN(len(names))] = "default"
	for i, primary := range primaries {
		f.add(names[i], primary)
	}
	return f.sources[0], f.sources[len(f.sources)-1]
}

// checkSameLSN restores two copies of one system at the same LSN. Each must have only its own rows.
func (f *fleet) checkSameLSN(a, b *fleetSource) {
	const identity = "select system_identifier, timeline_id, pg_relation_filepath('transfers') from pg_control_system(), pg_control_checkpoint()"
	if x, y := a.primary.MustSQL(f.t, "postgres", identity), b.primary.MustSQL(f.t, "postgres", identity); !slices.Equal(x[0], y[0]) {
		f.t.Fatalf("sources %s and %s are not copies of one system: %v and %v", a.name, b.name, x, y)
	}
	common := max(a.moments[0].lsn, b.moments[0].lsn)
	for _, s := range []*fleetSource{a, b} {
		for position(f.t, s.primary) < common {
			s.primary.MustSQL(f.t, "postgres", "select pg_logical_emit_message(false, 'padding', repeat('x', 100000))")
		}
		f.waitReadable(s, common)
		f.checkRestore(s, fleetMoment{target: []string{"--lsn", common.String()}, acked: s.moments[0].acked})
	}
}

// duringBaseBackup attaches a new source, and keeps its base backup from ending while the node that takes it is killed
// and meanwhile runs.
func (f *fleet) duringBaseBackup(name string, primary *pgtest.Server, meanwhile func()) {
	t := f.t
	s, gate, asked := &fleetSource{name: name, primary: primary}, newFleetGate(t, primary.Port()), f.random.IntN(3)
	conninfo := fmt.Sprintf("host=127.0.0.1 port=%d user=postgres dbname=postgres sslmode=disable", gate.port)
	f.cluster.Nodes[asked].Source(name).Must(t, "attach", conninfo, "--quiet")
	importer := -1
	eventually(t, "a base backup is under way", func() (bool, string) {
		importer = slices.IndexFunc(f.up(s), func(n *nodetest.Node) bool {
			status, err := n.Status(t.Context())
			return err == nil && status.State == "importing"
		})
		return importer >= 0 && gate.stalled.Load(), ""
	})
	f.proceed()
	f.kill(importer)
	f.proceed()
	f.revive()
	meanwhile()
	primary.MustSQL(t, "postgres", "update accounts set filler = repeat('y', 200) where id % 3 = 0")
	f.proceed()
	if r := f.anyNode(s).Run(t.Context(), "lsn"); r.Code == 0 {
		t.Fatalf("source %s can be read before its base backup has ended:\n%s", name, r.Stdout)
	}
	gate.open()
	f.adopt(s)
}

// killPrimary kills a primary and a node at once. The other nodes alone must have every commit that was acknowledged.
func (f *fleet) killPrimary(s *fleetSource) {
	f.t.Logf("the primary of source %s is killed", s.name)
	var info branches
	noError(f.t, f.anyNode(s).JSON(f.t.Context(), &info, "info"))
	branch := info.Branches[len(info.Branches)-1].Number

	f.kill(f.random.IntN(3))
	noError(f.t, s.primary.Kill9(f.t.Context()))
	_ = f.stopWriter(s) // it may have noticed
	acked := s.ledger.Commits()
	m := fleetMoment{target: []string{"--branch", fmt.Sprint(branch), "--xid", acked[len(acked)-1].Receipt}, acked: acked}
	f.checkRestore(s, m)
	s.moments = append(s.moments, m)
	f.proceed()
	f.revive()
}

// failover promotes a standby that lacks the last acknowledged commits. Those stay on the branch that main leaves.
func (f *fleet) failover(s *fleetSource) {
	p := &pair{t: f.t, primary: s.primary}
	p.standby = p.addStandby(s.primary)
	f.anyNode(s).Must(f.t, "attach", p.conninfo(), "--wait", "--quiet")
	p.cut()
	f.proceed()
	f.killPrimary(s)

	p.promote()
	s.primary = p.primary
	lost := f.missing(s.primary, s.ledger.Commits())
	if len(lost) == 0 {
		f.t.Fatal("the standby has all commits, although it was cut off")
	}
	s.ledger.DropLast(len(lost))
	f.startWriter(s)
	f.proceed()
}

// detach ends a source's load and detaches its primary.
func (f *fleet) detach(s *fleetSource) {
	f.t.Logf("source %s is detached", s.name)
	f.mark(s)
	noError(f.t, f.stopWriter(s))
	setSynchronous(f.t, s.primary, "")
	f.anyNode(s).Must(f.t, "detach")
	if slots, _ := slotsOf(f.t, s.primary); slots != "" {
		f.t.Errorf("the detached primary still has the slots %s", slots)
	}
}

// loseAllNodes deletes the data of all nodes under load. It recovers one from the object store; the other two join it
// when they are revived.
func (f *fleet) loseAllNodes() {
	f.kill(0, 1, 2)
	for i, n := range f.cluster.Nodes {
		noError(f.t, os.RemoveAll(n.Data()))
		how := []string{"--join", f.cluster.Nodes[0].Address()}
		if i == 0 {
			how = []string{"--recover"}
		}
		n.SetArgs(slices.Concat(f.args, how, []string{"--node", fmt.Sprintf("node%d", i+1)})...)
	}
	noError(f.t, f.cluster.Nodes[0].StartAgain(f.t.Context()))
	delete(f.down, 0)
}

// waitReplicated waits until all nodes have all sources, also those without a primary.
func (f *fleet) waitReplicated() {
	for _, s := range f.sources {
		f.await("source "+s.name+" is on all nodes again", func() error {
			members, err := f.up(s)[0].Members(f.t.Context())
			if err == nil && !fleetReplicated(members) {
				err = fmt.Errorf("%+v", members)
			}
			return err
		})
	}
}

// finish stops each primary, and compares all of its files with its source. The object store must be sound, too.
func (f *fleet) finish() {
	for _, s := range f.sources {
		noError(f.t, f.stopWriter(s))
		f.settle(s)
		n := f.anyNode(s)
		compareStopped(f.t, n, s.primary)
		n.Must(f.t, "backup", "now", "--quiet")
		n.Must(f.t, "verify", "--quiet")
		n.Must(f.t, "check", "--quiet")
		f.t.Logf("source %s: %d acknowledged commits, %d moments", s.name, s.ledger.Len(), len(s.moments))
	}
}

// fleetGate is a proxy in front of a primary. Until it is opened, it passes on only the beginning of a base backup.
type fleetGate struct {
	port    int
	stalled atomic.Bool // a connection has reached the limit
	open    func()
}

func newFleetGate(t *testing.T, primaryPort int) *fleetGate {
	const limit = 4 << 20 // an empty cluster has over 20 MB
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	noError(t, err)
	opened := make(chan struct{})
	g := &fleetGate{port: listener.Addr().(*net.TCPAddr).Port, open: sync.OnceFunc(func() { close(opened) })}
	t.Cleanup(func() { g.open(); listener.Close() })
	relay := func(client net.Conn) {
		defer client.Close()
		server, err := net.Dial("tcp", fmt.Sprintf("127.0.0.1:%d", primaryPort))
		if err != nil {
			return
		}
		go func() {
			defer server.Close()
			_, _ = io.Copy(server, client)
		}()
		if _, err := io.CopyN(client, server, limit); err == nil {
			g.stalled.Store(true)
			<-opened
			_, _ = io.Copy(client, server)
		}
	}
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			go relay(client)
		}
	}()
	return g
}

// slotsOf lists the nodes whose slots a server has, and those that stream from it.
func slotsOf(t *testing.T, s *pgtest.Server) (slots, streaming string) {
	t.Helper()
	one := func(sql string) string { return s.MustSQL(t, "postgres", sql)[0][0] }
	return one("select coalesce(string_agg(replace(slot_name, 'everpage_main_', ''), ' ' order by slot_name), '') from pg_replication_slots"),
		one("select coalesce(string_agg(application_name, ' ' order by application_name), '') from pg_stat_replication where application_name like 'node%' and state = 'streaming'")
}
