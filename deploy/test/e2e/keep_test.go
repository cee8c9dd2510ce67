package e2e

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

// keptDigest covers the rows of all tables that the tests of kept points change, drop and create.
const keptDigest = `select string_agg(relname || ' ' || md5(query_to_xml(format('select * from %I t order by t::text', relname), false, false, '')::text), ', ' order by relname)
	from pg_class where relnamespace = 'public'::regnamespace and relkind = 'r'`

// keptPoint is a line of keep list.
type keptPoint struct {
	Name   string
	Branch uint32
	LSN    pg.LSN
	Below  bool `json:"below_horizon"`
}

// keeping is a primary that may fail over, and what it had at each kept point.
type keeping struct {
	*pair
	args, env []string
	zones     string            // a directory of time zones that the nodes know
	want      map[string]string // keptDigest, by the name of a point
}

func newKeeping(t *testing.T, args ...string) *keeping {
	k := &keeping{pair: &pair{t: t, primary: smallSegmentPrimary(t, 0, map[string]string{"timezone": "Asia/Tokyo"})}, zones: t.TempDir(), want: map[string]string{}}
	k.standby = k.addStandby(k.primary)
	k.args = append([]string{"--segment-blocks", "16", "--store", "file://" + t.TempDir(), "--archive-every", "300ms", "--gc-grace", "1s"}, args...)
	k.env = []string{"ZONEINFO=" + k.zones}
	return k
}

func (k *keeping) node(args ...string) *nodetest.Node {
	return nodetest.New(k.t, nodetest.Config{Binary: everpage, Data: filepath.Join(k.t.TempDir(), "node"), Env: k.env, Args: slices.Concat(args, k.args)})
}

// remember records what the primary has now, as that of some points.
func (k *keeping) remember(names ...string) {
	for _, name := range names {
		k.want[name] = k.primary.MustSQL(k.t, "postgres", keptDigest)[0][0]
	}
}

// endYear returns a time zone in which the year 2030 ends between the commits before the call and those after it.
func (k *keeping) endYear() string {
	midnight := time.Now().Truncate(time.Second).Add(time.Second)
	k.primary.MustSQL(k.t, "postgres", fmt.Sprintf("select pg_sleep_until('%s')", timeText(midnight)))
	file := append([]byte("TZif"), make([]byte, 16)...) // RFC 8536, with one offset and no transitions
	for _, n := range []int64{0, 0, 0, 0, 1, 4, time.Date(2031, 1, 1, 0, 0, 0, 0, time.UTC).Unix() - midnight.Unix()} {
		file = binary.BigEndian.AppendUint32(file, uint32(n))
	}
	noError(k.t, os.WriteFile(filepath.Join(k.zones, "Eve"), append(file, "\x00\x00EVE\x00"...), 0o644))
	return "Eve"
}

func (k *keeping) points(n *nodetest.Node) (list []keptPoint) {
	k.t.Helper()
	noError(k.t, n.JSON(k.t.Context(), &list, "keep", "list"))
	return list
}

// run repeats a command until it succeeds: a busy machine may cause an election, or make an upload outlast the grace.
func (k *keeping) run(n *nodetest.Node, args ...string) {
	k.t.Helper()
	eventually(k.t, fmt.Sprint(args, " succeeds"), succeeds(k.t, n, args...))
}

// collect rewrites the primary's rows, and has the horizon pass all points on the nodes and in the object store.
func (k *keeping) collect(n *nodetest.Node) {
	k.t.Helper()
	for range 3 {
		k.primary.MustSQL(k.t, "postgres", "update log set i = i + 1", "vacuum log")
		caughtUp(k.t, n, k.primary)
		k.run(n, "backup", "now")
	}
	k.run(n, "retention", "set", "64kB")
	eventually(k.t, "the horizon has passed all points", func() (bool, string) {
		k.run(n, "backup", "now")
		k.run(n, "gc")
		list := k.points(n)
		return len(list) == len(k.want) && !slices.ContainsFunc(list, func(p keptPoint) bool {
			return n.Run(k.t.Context(), "lsn", "--branch", fmt.Sprint(p.Branch), "--lsn", (p.LSN+1).String()).Code != 4
		}), fmt.Sprint(list)
	})
	k.primary.MustSQL(k.t, "postgres", "update log set i = i + 1")
	caughtUp(k.t, n, k.primary)
	k.run(n, "backup", "now")
	k.run(n, "gc")
}

// restore compares a restored point with what the primary had.
func (k *keeping) restore(n *nodetest.Node, name string) {
	k.t.Helper()
	dir := filepath.Join(k.t.TempDir(), "restored")
	n.Must(k.t, "restore", dir, "--name", name)
	s := restoredServer(k.t, dir)
	defer s.Close()
	if got := s.MustSQL(k.t, "postgres", keptDigest)[0][0]; got != k.want[name] {
		k.t.Errorf("%s has %s, want %s", name, got, k.want[name])
	}
}

// checkCosts compares the parts that retention show lists with the totals of du and backup list.
func (k *keeping) checkCosts(n *nodetest.Node) {
	k.t.Helper()
	eventually(k.t, "the costs add up, and include the points", func() (bool, string) {
		k.run(n, "backup", "now")
		var shown struct {
			Costs struct {
				Parts []struct {
					Name  string
					Bytes uint64
				}
			}
		}
		var du struct {
			WAL uint64 `json:"store_wal_bytes"`
		}
		err := errors.Join(n.JSON(k.t.Context(), &shown, "retention", "show"), n.JSON(k.t.Context(), &du, "du"))
		parts, layers := map[string]uint64{}, uint64(0)
		for _, p := range shown.Costs.Parts {
			parts[p.Name] = p.Bytes
		}
		for _, b := range backupList(k.t, n).Branches {
			layers += b.Bytes
		}
		ok := parts["WAL"] == du.WAL && parts["total"] == layers+du.WAL && parts["pages"] > 0 && parts["named points"] > 0 && parts["monthly points"] > 0
		return err == nil && ok, fmt.Sprintf("%v, %v; the layers take %d bytes and the WAL %d", parts, err, layers, du.WAL)
	})
}

// fill makes the history of the tests: a named point, the end of a year, and a point that a failover leaves behind.
func (k *keeping) fill(n *nodetest.Node) {
	t := k.t
	n.Must(t, "attach", k.conninfo(), "--wait", "--quiet")
	k.primary.MustSQL(t, "postgres", "insert into log select i, md5(i::text) from generate_series(1, 5000) i", "create index on log (i)", "create table gone as table log")
	k.remember("audit")
	if r := n.Run(t.Context(), "keep", "add", "audit", caughtUp(t, n, k.primary).String(), "--timeout", "3m"); r.Code != 0 || r.Stderr != "" {
		t.Fatalf("keep add: exit code %d\n%s", r.Code, r.Stderr)
	}

	k.primary.MustSQL(t, "postgres", "drop table gone", "update log set pad = 'eve' where i % 3 = 0")
	k.remember("daily-2030-12-31", "monthly-2030-12")
	zone := k.endYear()
	k.primary.MustSQL(t, "postgres", "update log set pad = 'new year' where i % 5 = 0", "vacuum full pg_class")
	n.Must(t, "retention", "set", "--daily", "30", "--monthly", "12", "--timezone", zone)

	k.cut()
	k.primary.MustSQL(t, "postgres", "create table lost as table log")
	k.remember("lost")
	n.Must(t, "keep", "add", "lost", "--lsn", caughtUp(t, n, k.primary).String())
	// So much expires on this branch that it pays to merge the layers of all shards.
	k.primary.MustSQL(t, "postgres", "insert into lost select i, (select string_agg(md5(i || ' ' || j), '') from generate_series(1, 55) j) from generate_series(1, 12000) i",
		"drop table lost", "update log set i = -i")
	caughtUp(t, n, k.primary)
	noError(t, k.primary.Stop(t.Context(), pgtest.Immediate))
	k.promote()
	onBranch(t, n, 2, 2)
}

// Kept points and kept WAL survive a failover, collection and the loss of the node.
func TestKeptPoints_Slow(t *testing.T) {
	t.Parallel()
	k := newKeeping(t)
	n := k.node("--shards", "4")
	n.Must(t, "retention", "set", "--wal", "1h")
	n.Must(t, "attach", k.conninfo(), "--wait", "--quiet")
	base := filepath.Join(t.TempDir(), "base")
	noError(t, k.primary.Basebackup(t.Context(), base, "--wal-method=none"))
	segment := finishSegment(t, k.primary)
	k.fill(n)
	k.collect(n)

	k.checkCosts(n)

	clones := newCloneHome(t, n)
	old := clones.create(t, "old", "--name", "audit")
	k.restore(n, "monthly-2030-12")
	n.Must(t, "keep", "add", "year-end", "monthly-2030-12")
	k.want["year-end"] = k.want["monthly-2030-12"]
	list := k.points(n)
	for _, c := range []struct {
		code int
		text string
		args []string
	}{
		{4, "keep list", []string{"keep", "add", "late", (list[0].LSN + 1).String()}},
		{1, "already kept", []string{"keep", "add", "audit"}},
		{2, "reserved", []string{"keep", "add", "daily-x"}},
		{2, "invalid name", []string{"keep", "add", "yesterday"}},
		{3, "no kept point", []string{"keep", "rm", "never"}},
		{3, "is on lineage 1", []string{"lsn", "--name", "lost", "--branch", "main"}},
		{4, "no longer kept", []string{"changes", "--from", "audit"}},
		{4, "no longer kept", []string{"diff", "log", "--from", "audit", "--to", "now"}},
		{2, "unknown time zone", []string{"retention", "set", "--timezone", "Mars/Olympus"}},
		{2, "at most 1000", []string{"retention", "set", "--daily", "1001"}},
		{2, "invalid --wal", []string{"retention", "set", "--wal", "1GB"}},
	} {
		refused(t, n, c.code, []string{c.text}, c.args...)
	}
	for text, args := range map[string][]string{
		"kept point audit":            {"keep", "rm", "audit"},
		"kept point daily-2030-12-31": {"retention", "set", "--daily", "0"},
		"WAL older than 1 minute":     {"retention", "set", "--wal", "1m"},
	} {
		if shown, code := onTerminal(t, inZone(t, n, "UTC", args...), true, true, "n"); code != 1 || !strings.Contains(shown, text) {
			t.Errorf("%v, answered with no: exit code %d\n%s", args, code, shown)
		}
	}
	want(t, old.URI, keptDigest, k.want["audit"])
	n.Must(t, "clone", "rm", "old", "--clones", clones.Dir)

	list, policy := k.points(n), strings.Split(n.Must(t, "retention", "show"), "LINEAGE")[0]
	n.Kill9()
	n = k.node("--recover")
	caughtUp(t, n, k.primary)
	if got, shown := k.points(n), n.Must(t, "retention", "show"); !slices.Equal(got, list) || !strings.HasPrefix(shown, policy) || !strings.Contains(policy, "30 daily and 12 monthly") {
		t.Errorf("after a recovery: %v, want %v\n%s\nwant\n%s", got, list, shown, policy)
	}
	for _, name := range []string{"audit", "daily-2030-12-31", "lost"} {
		k.restore(n, name)
	}

	// A stock server replays all of the WAL, of which this node's spool has only the end.
	got, err := recoverBackup(t, base, map[string]string{"restore_command": fetchCommand(n.Address())})
	if want := k.primary.MustSQL(t, "postgres", logDigest)[0][0]; err != nil || got != want {
		t.Errorf("a recovery through wal fetch has %s, %v; want %s", got, err, want)
	}
	k.run(n, "retention", "set", "--wal", "0")
	k.run(n, "keep", "rm", "audit")
	eventually(t, "the WAL and the point are gone", func() (bool, string) {
		k.run(n, "gc")
		fetched, read := n.Run(t.Context(), "wal", "fetch", "--wait", "1s", segment, filepath.Join(t.TempDir(), "wal")), n.Run(t.Context(), "rel", "list", "--lsn", list[0].LSN.String())
		return strings.Contains(fetched.Stderr, "has been removed") && read.Code == 4, fetched.Stderr + read.Stderr
	})
	k.restore(n, "year-end")
}
