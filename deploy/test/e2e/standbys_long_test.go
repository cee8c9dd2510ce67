//go:build long

package e2e

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/randtest"
	"everpage/pageapi"
	"everpage/wal"
	"everpage/wal/pg"
)

var standbySteps = flag.Int("standby-steps", 150, "`number` of steps of TestStandbysAtRandom")

// Clones, copies, failovers, restores in place, gc and killed nodes follow each other at random. Stock consumers of WAL
// must end with exactly the acknowledged commits of the current line. A consumer may fail only if it was beyond a fork,
// or if gc may have removed its WAL; it must then report that, and is made anew.
func TestStandbysAtRandom(t *testing.T) {
	w := newStandbyWorld(t)
	steps := []struct {
		name   string
		weight int
		run    func()
	}{
		{"write", 3, w.write}, {"clone", 2, w.clone}, {"copy", 1, w.copy}, {"failover", 3, w.failover}, {"restore in place", 3, w.restoreInPlace},
		{"gc", 1, w.collect}, {"node", 3, w.toggleNode}, {"stop consumers", 3, w.stopConsumers}, {"check", 3, w.check},
	}
	// Steps are dealt from a shuffled deck, so that a short run has every kind.
	var deck []int
	for n := range *standbySteps {
		if len(deck) == 0 {
			for i, s := range steps {
				deck = append(deck, slices.Repeat([]int{i}, s.weight)...)
			}
			w.rand.Shuffle(len(deck), func(i, j int) { deck[i], deck[j] = deck[j], deck[i] })
		}
		s := steps[deck[0]]
		deck = deck[1:]
		began := time.Now()
		s.run()
		w.write()
		t.Logf("step %d: %s, in %.1f s; timeline %d", n+1, s.name, time.Since(began).Seconds(), w.history.Timeline)
	}
	if w.down != nil {
		w.toggleNode()
	}
	w.check()
	t.Logf("outcomes: %v", w.outcomes)
	w.primary.MustSQL(t, "postgres", "alter system reset synchronous_standby_names", "select pg_reload_conf()")
	compareStopped(t, w.nodes[0], w.primary)
}

// With one node down, each commit is still on the standby or on a running node.
const quorum = "ANY 2 (standby, node1, node2, node3)"

// standbyWorld is a primary, three nodes, the consumers of their WAL, and the model of what was acknowledged.
type standbyWorld struct {
	t       *testing.T
	rand    *rand.Rand
	nodes   []*nodetest.Node
	down    *nodetest.Node
	servers string
	client  *pageapi.Client
	clones  cloneHome
	sql     string // conninfo of everpage sql
	archive string

	primary *pgtest.Server
	spare   int // the port of the standby that can be promoted
	history wal.History
	rows    logTotals
	lastRow int
	marks   []moment

	standbys []*standbyConsumer // the first is synchronous, and is promoted in a failover
	receiver receiverConsumer
	backups  []*backupConsumer
	outcomes map[string]int
}

// logTotals is the model of the table log.
type logTotals struct{ count, sum int }

func (l logTotals) String() string { return fmt.Sprintf("%d rows, sum %d", l.count, l.sum) }

// walPoint is a position on a timeline.
type walPoint struct {
	timeline pg.TimelineID
	lsn      pg.LSN
}

// moment is a target for clones and restores.
type moment struct {
	walPoint
	rows logTotals
}

// excuses are the reasons for which a consumer may fail.
type excuses struct {
	forked    bool // it may have WAL from beyond a fork
	collected bool // WAL that it needs may have been removed
}

var (
	forkReport = regexp.MustCompile(`forked off current database system timeline|is not a child of|not in this server's history|` +
		`does not contain minimum recovery point|has no WAL at|could not locate required checkpoint record|highest timeline \d+ of the primary is behind|` +
		`may contain WAL from after the fork`)
	removalReport = regexp.MustCompile(`has (already )?been removed`)
)

// excuse returns how a log accounts for a failure, or "".
func (e excuses) excuse(log string) string {
	switch {
	case e.forked && forkReport.MatchString(log):
		return "reported a fork"
	case e.collected && removalReport.MatchString(log):
		return "reported removed WAL"
	}
	return ""
}

type standbyConsumer struct {
	excuses
	name    string
	create  func(dir string) *pgtest.Server
	server  *pgtest.Server
	stopped *walPoint // not before the end of its WAL; nil while it runs
	logSeen int
}

type receiverConsumer struct {
	excuses
	*walReceiver
	logSeen int
}

// backupConsumer is a base backup that is recovered again and again.
type backupConsumer struct {
	excuses
	name     string
	settings func() map[string]string
	dir      string
	end      walPoint
}

func newStandbyWorld(t *testing.T) *standbyWorld {
	w := &standbyWorld{t: t, rand: randtest.New(t), archive: sharedDirectory(t), spare: freePort(t), history: wal.History{Timeline: 1}, outcomes: map[string]int{}}
	args := []string{"--store", "file://" + t.TempDir(), "--wal-keep-size", "8MB", "--gc-grace", "1s", "--archive-every", "1s"}
	var addresses []string
	for i := range 3 {
		more := []string{"--shards", "4"}
		if i > 0 {
			more = []string{"--join", addresses[0]}
		}
		w.nodes = append(w.nodes, newNode(t, slices.Concat(args, more, []string{"--node", fmt.Sprint("node", i+1)})...))
		addresses = append(addresses, w.nodes[i].Address())
	}
	w.servers = strings.Join(addresses, ",")
	var err error
	w.client, err = pageapi.NewClient(addresses)
	noError(t, err)
	t.Cleanup(func() { w.client.Close() })

	w.primary = smallSegmentPrimary(t, freePort(t), pgtest.ArchiveSettings(w.archive))
	w.run("attach", fmt.Sprintf("host=127.0.0.1,127.0.0.1 port=%d,%d user=postgres dbname=postgres target_session_attrs=read-write", w.primary.Port(), w.spare), "--wait")
	w.settle()
	w.acknowledgeBy(quorum)
	w.primary.MustSQL(t, "postgres", "checkpoint")
	w.write()
	w.clones = newCloneHome(t, w.nodes[0])
	w.sql = streamerConninfo(w.clones.serveSQL(t, w.nodes[0]))

	passive := map[string]string{"archive_mode": "off"}
	w.standbys = []*standbyConsumer{
		{name: "synchronous standby", create: func(dir string) *pgtest.Server {
			w.restoreStandby(dir, "--primary", fmt.Sprintf("host=127.0.0.1 port=%d user=postgres application_name=standby", w.primary.Port()))
			return mustOpenDirectory(t, dir, w.spare, nil)
		}},
		{name: "fetching standby", create: func(dir string) *pgtest.Server {
			w.restoreStandby(dir)
			return mustOpenDirectory(t, dir, 0, passive)
		}},
		{name: "standby of everpage sql", create: func(dir string) *pgtest.Server {
			w.withCheckPoint(func() error {
				_, err := w.primary.Client(t.Context(), "pg_basebackup", "-D", dir, "-d", w.sql, "-R", "--no-sync")
				return err
			})
			return mustOpenDirectory(t, dir, 0, passive)
		}},
	}
	w.backups = []*backupConsumer{
		{name: "recovery by wal fetch", settings: func() map[string]string { return map[string]string{"restore_command": fetchCommand(w.servers)} }},
		{name: "recovery from the archive", settings: func() map[string]string { return map[string]string{"restore_command": copyCommand(w.archive)} }},
		// pg_receivewal keeps the history files of its own line only, so the latest timeline cannot be found by counting.
		{name: "recovery from pg_receivewal", settings: func() map[string]string {
			return map[string]string{"restore_command": copyCommand(w.receiver.dir), "recovery_target_timeline": fmt.Sprint(w.history.Timeline)}
		}},
	}
	w.renewAll()
	return w
}

// try runs a command that knows all nodes.
func (w *standbyWorld) try(args ...string) (string, error) {
	r := w.nodes[0].Run(w.t.Context(), append(args, "--server", w.servers, "--quiet")...)
	if r.Code != 0 {
		return "", fmt.Errorf("everpage %s: exit code %d: %s", strings.Join(args, " "), r.Code, r.Stderr)
	}
	return r.Stdout, nil
}

func (w *standbyWorld) run(args ...string) string {
	w.t.Helper()
	out, err := w.try(args...)
	noError(w.t, err)
	return out
}

func (w *standbyWorld) acknowledgeBy(names string) {
	w.primary.MustSQL(w.t, "postgres", fmt.Sprintf("alter system set synchronous_standby_names = '%s'", names))
	noError(w.t, w.primary.Reload(w.t.Context()))
}

// here is the end of the primary's WAL.
func (w *standbyWorld) here() walPoint { return walPoint{w.history.Timeline, flushed(w.t, w.primary)} }

func (w *standbyWorld) contains(p walPoint) bool { return w.history.ContainsBranch(p.timeline, p.lsn) }

// settle waits until the running nodes have all WAL of the primary's timeline.
func (w *standbyWorld) settle() {
	w.t.Helper()
	end := parseLSN(w.t, w.primary.MustSQL(w.t, "postgres", "set statement_timeout = '4min'", "select txid_current()", "select pg_current_wal_flush_lsn()")[1][0])
	for _, n := range w.nodes {
		if n == w.down {
			continue
		}
		waitFollow(w.t, n, fmt.Sprintf("%s streams and reads %s", n.Address(), end), func(f nodetest.Follow) bool {
			readable, _ := pg.ParseLSN(f.Readable)
			return f.State == "streaming" && f.Consistent != "0/0" && readable >= end
		})
	}
	eventually(w.t, fmt.Sprint("main is on timeline ", w.history.Timeline), func() (bool, string) {
		l, err := w.client.Line(w.t.Context(), pageapi.Position{})
		return err == nil && l.History.Timeline == w.history.Timeline && l.End >= end, fmt.Sprintf("%+v, error %v", l, err)
	})
}

// insert commits one row with up to 300 kB of WAL.
func (w *standbyWorld) insert(s *pgtest.Server, synchronous string) {
	w.lastRow++
	s.MustSQL(w.t, "postgres", "set statement_timeout = '4min'", "set synchronous_commit = "+synchronous,
		fmt.Sprintf("insert into log select %d, string_agg(md5(g::text), '') from generate_series(1, %d) g", w.lastRow, 1+w.rand.IntN(2)*w.rand.IntN(9000)))
}

// write commits rows, which are acknowledged, and notes the moment.
func (w *standbyWorld) write() {
	for range 1 + w.rand.IntN(3) {
		w.insert(w.primary, "on")
		w.rows = logTotals{w.rows.count + 1, w.rows.sum + w.lastRow}
	}
	switch w.rand.IntN(8) {
	case 0:
		finishSegment(w.t, w.primary)
	case 1:
		w.primary.MustSQL(w.t, "postgres", "checkpoint")
	}
	w.marks = append(w.marks, moment{w.here(), w.rows})
}

// target picks a recent moment, mostly one of the current line, and returns the flags that name it.
func (w *standbyWorld) target() (moment, []string) {
	w.settle()
	list := slices.Clone(w.marks)
	if w.rand.IntN(4) > 0 {
		list = slices.DeleteFunc(list, func(m moment) bool { return !w.contains(m.walPoint) })
	}
	m := list[len(list)-1-w.rand.IntN(min(len(list), 5))]
	flags := []string{"--lsn", m.lsn.String()}
	var v branches
	noError(w.t, w.anyNode().JSON(w.t.Context(), &v, "info"))
	for _, b := range v.Branches {
		if b.Timeline == m.timeline && !w.contains(m.walPoint) {
			flags = append(flags, "--branch", fmt.Sprint(b.Number))
		}
	}
	return m, flags
}

func (w *standbyWorld) anyNode() *nodetest.Node {
	return w.nodes[slices.IndexFunc(w.nodes, func(n *nodetest.Node) bool { return n != w.down })]
}

func (w *standbyWorld) clone() {
	m, flags := w.target()
	var c struct{ URI string }
	noError(w.t, w.anyNode().JSON(w.t.Context(), &c, append([]string{"clone", "create", "look", "--clones", w.clones.Dir, "--server", w.servers}, flags...)...))
	want(w.t, c.URI, logDigest, m.rows.String())
	w.run("clone", "rm", "look", "--clones", w.clones.Dir)
}

// copy takes a timeline that no primary will use.
func (w *standbyWorld) copy() {
	_, flags := w.target()
	if w.rand.IntN(2) == 0 {
		flags = append(flags, "--in-place")
	}
	dir := filepath.Join(w.t.TempDir(), "copy")
	w.run(append([]string{"restore", dir}, flags...)...)
	noError(w.t, os.RemoveAll(dir))
}

func (w *standbyWorld) collect() {
	for range 10 {
		finishSegment(w.t, w.primary)
	}
	w.settle()
	// After a node was killed, another one may still have to take over its part.
	for _, command := range [][]string{{"backup", "now"}, {"gc"}} {
		if _, err := w.try(command...); err != nil && w.down == nil {
			w.t.Fatal(err)
		}
	}
	for _, c := range w.standbys {
		c.collected = true
	}
	w.receiver.collected = true
	w.backups[0].collected = true
}

// toggleNode kills a node, or starts the one that is down.
func (w *standbyWorld) toggleNode() {
	if w.down == nil {
		w.down = w.nodes[w.rand.IntN(len(w.nodes))]
		w.down.Kill9()
		return
	}
	noError(w.t, w.down.StartAgain(w.t.Context()))
	w.down = nil
	w.settle()
}

// stopConsumers leaves some standbys behind until the next check, so that they have forks to cross.
func (w *standbyWorld) stopConsumers() {
	for _, c := range w.standbys {
		if w.rand.IntN(3) > 0 && c.stopped == nil && c.server.Running() {
			noError(w.t, c.server.Stop(w.t.Context(), pgtest.Immediate))
			at := w.here()
			c.stopped = &at
		}
	}
}

// retire ends the primary and returns the end of its WAL. Its archiver finishes first: a hole in the user's own archive
// would be nothing that Everpage could mend.
func (w *standbyWorld) retire() walPoint {
	waitArchived(w.t, w.primary)
	end := w.here()
	noError(w.t, w.primary.Kill9(w.t.Context()))
	noError(w.t, os.RemoveAll(w.primary.DataDir()))
	return end
}

// succeed makes a server the primary. Consumers that ran may have all that the old one wrote.
func (w *standbyWorld) succeed(next *pgtest.Server, oldEnd walPoint) {
	w.primary = next
	w.acknowledgeBy(quorum)
	segment := next.MustSQL(w.t, "postgres", "select pg_walfile_name(pg_current_wal_lsn())")[0][0]
	var tli pg.TimelineID
	_, err := fmt.Sscanf(segment, "%08X", &tli)
	noError(w.t, err)
	w.history, err = wal.ReadHistory(next.WALDir(), tli)
	noError(w.t, err)
	if got := next.MustSQL(w.t, "postgres", logDigest)[0][0]; got != w.rows.String() {
		w.t.Fatalf("the new primary has %s, want %s; log: %s", got, w.rows, next.LogTail())
	}
	for _, c := range w.standbys {
		c.forked = c.forked || (c.stopped == nil && !w.contains(oldEnd))
	}
	w.receiver.forked = w.receiver.forked || !w.contains(oldEnd)
}

func (w *standbyWorld) failover() {
	c := w.standbys[0]
	w.checkStandby(c)
	w.settle()
	eventually(w.t, "the standby streams", func() (bool, string) {
		got, err := w.primary.Value(w.t.Context(), "postgres", "select state from pg_stat_replication where application_name = 'standby'")
		return got == "streaming", fmt.Sprintf("%q, error %v; log: %s", got, err, c.server.LogTail())
	})
	promote := func() {
		if got := c.server.MustSQL(w.t, "postgres", "select pg_promote(wait_seconds => 200)")[0][0]; got != "t" {
			w.t.Fatalf("the standby was not promoted: %s", c.server.LogTail())
		}
	}
	kind := []string{"the nodes are behind", "the standby is behind", "the old primary goes on"}[w.rand.IntN(3)]
	w.t.Log("failover:", kind)
	var end walPoint
	switch kind {
	case "the nodes are behind":
		w.acknowledgeBy("standby")
		stallWALSenders(w.t, w.primary, "application_name <> 'standby'")
	case "the standby is behind":
		stallWALSenders(w.t, w.primary, "application_name = 'standby'")
	}
	for range 1 + w.rand.IntN(3) {
		w.insert(w.primary, "on")
		w.rows = logTotals{w.rows.count + 1, w.rows.sum + w.lastRow}
	}
	if kind == "the old primary goes on" {
		promote()
		w.insert(w.primary, "local")
		end = w.retire()
	} else {
		end = w.retire()
		promote()
	}
	w.spare = w.primary.Port()
	next := c.server
	c.server = nil
	w.succeed(next, end)
	w.settle()
	w.renewStandby(c)
}

func (w *standbyWorld) restoreInPlace() {
	m, flags := w.target()
	dir := filepath.Join(w.t.TempDir(), "primary")
	out := w.run(append([]string{"restore", dir, "--in-place"}, flags...)...)
	w.t.Logf("restored to %+v with %v", m, flags)
	end := w.retire()
	w.rows = m.rows
	w.succeed(mustOpenDirectory(w.t, dir, w.primary.Port(), nil), end)
	w.settle()
	if strings.Contains(out, "need a base backup") { // the WAL before the target was removed
		w.outcomes["restores in place that needed new base backups"]++
		w.renewAll()
	}
}

// withCheckPoint makes a standby, and follows the advice if that is refused.
func (w *standbyWorld) withCheckPoint(create func() error) {
	w.t.Helper()
	w.settle()
	err := create()
	if err != nil && strings.Contains(err.Error(), "run CHECKPOINT") {
		w.outcomes["standbys that needed a checkpoint"]++
		w.primary.MustSQL(w.t, "postgres", "checkpoint")
		w.settle()
		err = create()
	}
	noError(w.t, err)
}

func (w *standbyWorld) restoreStandby(dir string, flags ...string) {
	w.withCheckPoint(func() error {
		_, err := w.try(append([]string{"restore", dir, "--standby"}, flags...)...)
		return err
	})
}

func (w *standbyWorld) renewAll() {
	for _, c := range w.standbys {
		w.renewStandby(c)
	}
	w.renewReceiver()
	w.renewBackup(w.backups[0])
	w.renewBackup(w.backups[1])
}

func (w *standbyWorld) renewStandby(c *standbyConsumer) {
	if c.server != nil {
		noError(w.t, c.server.Close())
		noError(w.t, os.RemoveAll(c.server.DataDir()))
	}
	*c = standbyConsumer{name: c.name, create: c.create, server: c.create(filepath.Join(w.t.TempDir(), "standby"))}
}

func (w *standbyWorld) renewReceiver() {
	if w.receiver.walReceiver != nil {
		w.receiver.stop()
	}
	w.settle()
	w.receiver = receiverConsumer{walReceiver: startWALReceiver(w.t, w.primary, w.sql)}
	w.renewBackup(w.backups[2])
}

func (w *standbyWorld) renewBackup(c *backupConsumer) {
	noError(w.t, os.RemoveAll(c.dir))
	c.dir, c.excuses = filepath.Join(w.t.TempDir(), "base"), excuses{}
	noError(w.t, w.primary.Basebackup(w.t.Context(), c.dir))
	c.end = w.here()
}

// check holds every consumer against the model.
func (w *standbyWorld) check() {
	w.write()
	for _, c := range w.standbys {
		w.checkStandby(c)
	}
	w.checkBackup(w.backups[0]) // with an unfinished segment
	w.checkReceiver()
	finishSegment(w.t, w.primary)
	waitArchived(w.t, w.primary)
	w.checkBackup(w.backups[1])
}

func (w *standbyWorld) checkStandby(c *standbyConsumer) {
	w.t.Helper()
	w.write() // a row that no other line has
	var startErr error
	if c.stopped != nil {
		c.forked = c.forked || !w.contains(*c.stopped)
		c.stopped, startErr = nil, c.server.StartAgain(w.t.Context())
	}
	var outcome string
	eventually(w.t, fmt.Sprintf("the %s (%+v) has %s", c.name, c.excuses, w.rows), func() (bool, string) {
		got, err := c.server.Value(w.t.Context(), "postgres", logDigest)
		log, _ := os.ReadFile(c.server.LogFile())
		if outcome = c.excuse(string(log[c.logSeen:])); got == w.rows.String() {
			outcome, c.excuses, c.logSeen = "arrived", excuses{}, len(log)
		}
		state := fmt.Sprintf("%q, error %v, at its start %v; log: %s", got, err, startErr, c.server.LogTail())
		if outcome == "" && !c.server.Running() {
			w.t.Fatalf("the %s (%+v) has ended: %s", c.name, c.excuses, state)
		}
		return outcome != "", state
	})
	w.outcomes[c.name+" "+outcome]++
	if outcome != "arrived" {
		w.renewStandby(c)
		waitDigest(w.t, "the new "+c.name, c.server, w.primary)
	}
}

func (w *standbyWorld) checkReceiver() {
	r := &w.receiver
	segment := finishSegment(w.t, w.primary)
	var outcome string
	eventually(w.t, fmt.Sprintf("pg_receivewal (%+v) has %s", r.excuses, segment), func() (bool, string) {
		log := r.log()
		if outcome = r.excuse(log[r.logSeen:]); r.has(segment) {
			outcome, r.excuses, r.logSeen = "arrived", excuses{}, len(log)
		}
		return outcome != "", log[max(0, len(log)-2000):]
	})
	w.outcomes["pg_receivewal "+outcome]++
	if outcome == "arrived" {
		w.checkBackup(w.backups[2])
	} else {
		w.renewReceiver()
	}
}

func (w *standbyWorld) checkBackup(c *backupConsumer) {
	w.t.Helper()
	c.forked = !w.contains(c.end)
	got, err := recoverBackup(w.t, c.dir, c.settings())
	outcome := "arrived"
	if err != nil {
		outcome = c.excuse(err.Error())
	}
	if outcome == "" || err == nil && got != w.rows.String() {
		w.t.Fatalf("the %s (%+v, backup of %+v, history %+v) has %q, want %s; error: %v", c.name, c.excuses, c.end, w.history, got, w.rows, err)
	}
	w.outcomes[c.name+" "+outcome]++
	if err != nil {
		w.renewBackup(c)
	}
}
