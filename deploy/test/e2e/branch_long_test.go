//go:build long

package e2e

import (
	"fmt"
	"math/rand/v2"
	"net/url"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/randtest"
	"everpage/deploy/test/workload"
	"everpage/wal/pg"
)

// branchServer is a branch, or a moment of its past, for the stock tools.
func (d *sqlEndpoint) branchServer(major int, name, uri, at string) *pgtest.Server {
	d.t.Helper()
	u, _ := url.Parse(uri)
	password, _ := u.User.Password()
	s, err := pgtest.OfBranch(d.t.Context(), major, d.port, name, password, at)
	noError(d.t, err)
	return s
}

// tableDigest covers the rows of all logged tables of all databases, with their places.
func tableDigest(t *testing.T, s *pgtest.Server) string {
	t.Helper()
	databases, err := s.Databases(t.Context())
	noError(t, err)
	var b strings.Builder
	for _, db := range databases {
		for _, row := range s.MustSQL(t, db, `select oid::regclass, query_to_xml(format('select count(*), md5(string_agg(md5(row(ctid, t.*)::text), '''' order by ctid)) from only %s t', oid::regclass), false, true, '')
			from pg_class where oid >= 16384 and relkind in ('r', 'm') and relispopulated and relpersistence = 'p' order by oid`) {
			fmt.Fprintln(&b, db, row[0], strings.Join(strings.Fields(row[1])[2:], ""))
		}
	}
	return b.String()
}

// A branch of a branch runs the mixed workloads, sleeps in between, and has at each moment what it had then.
func TestBranchesOfAllMajors(t *testing.T) {
	seed := randtest.Seed(t)
	for _, m := range pg.Majors() {
		major := int(m)
		t.Run(fmt.Sprint(major), func(t *testing.T) {
			t.Parallel()
			random := rand.New(rand.NewPCG(seed, uint64(major)))
			n, s := newNode(t), pgtest.New(t, pgtest.Config{Major: major, Settings: primarySettings()})
			s.MustSQL(t, "postgres", "create extension amcheck")
			attach(t, n, s)
			bin := binOf(t, major)
			d := newEndpoint(t, n, "--branch-idle", "1s", "--pg-bin", bin)
			must := func(_ string, err error) {
				t.Helper()
				noError(t, err)
			}
			parent := d.branchServer(major, "parent", d.branch(n, "create", "parent"), "")
			must(parent.Pgbench(t.Context(), "-i", "-q"))
			uri := d.branch(n, "create", "child", "--from", "parent")
			child, digests := d.branchServer(major, "child", uri, ""), map[string]string{}
			must(parent.Pgbench(t.Context(), "-n", "-t", "100"))
			parentDigest := tableDigest(t, parent)
			mark := func() string {
				name := fmt.Sprint("moment", len(digests))
				digests[name] = tableDigest(t, child)
				child.MustSQL(t, "postgres", fmt.Sprintf("select pg_create_restore_point('%s')", name), "select txid_current()")
				return digests[name]
			}
			run := func(which workload.Which) {
				awake := connectTo(t, uri)
				defer awake.Close(t.Context())
				sockets := strings.Trim(child.MustSQL(t, "postgres", "show unix_socket_directories")[0][0], `"`) // where the server may write
				_, err := workload.Run(t.Context(), child, which, workload.Options{Seed: int64(random.Int32()), Dir: filepath.Join(sockets, "workload")})
				must("", err)
				for _, gid := range child.MustSQL(t, "postgres", "select gid from pg_prepared_xacts") {
					child.MustSQL(t, "postgres", fmt.Sprintf("commit prepared '%s'", gid[0]))
				}
				for _, table := range child.MustSQL(t, "postgres", "select oid::regclass from pg_class where relkind = 'r' and relpersistence = 'u'") {
					child.MustSQL(t, "postgres", "truncate "+table[0]) // its rows would keep the branch awake
				}
			}
			for step := range 8 {
				switch step {
				case 2:
					run(workload.Mixed)
				case 5:
					run(workload.Indexes)
				default:
					must(child.Pgbench(t.Context(), "-c", "3", "-t", fmt.Sprint(1+random.IntN(200))))
				}
				before := mark()
				if step == 2 || step == 5 || random.IntN(2) == 0 {
					waitBranch(t, n, "child", "asleep")
					if after := tableDigest(t, child); after != before {
						t.Fatalf("after step %d and a sleep:\n%s\nbefore:\n%s", step, after, before)
					}
				}
			}
			must(child.Amcheck(t.Context()))
			for name, digest := range digests {
				if got := tableDigest(t, d.branchServer(major, "child", uri, name)); got != digest {
					t.Errorf("at %s:\n%s\nbut it had:\n%s", name, got, digest)
				}
			}
			if got := tableDigest(t, parent); got != parentDigest {
				t.Errorf("the parent has changed to:\n%s\nfrom:\n%s", got, parentDigest)
			}
		})
	}
}

// A branch of a named source stays whole while its parent fails over, old history leaves the nodes, and all nodes that have
// received its WAL are replaced.
func TestBranchesFollowTheirSource(t *testing.T) {
	args := []string{"--shards", "4", "--dead-after", "10s", "--store", "file://" + t.TempDir(), "--backup-every", "2s", "--archive-every", "300ms", "--local-history", "1s", "--gc-grace", "1s"}
	nodes := []*nodetest.Node{newNode(t, args...)}
	join := func() {
		nodes = append(nodes, newNode(t, append([]string{"--node", fmt.Sprint("node", len(nodes)+1), "--join", nodes[0].Address()}, args...)...))
	}
	p := newPair(t, pgtest.DefaultMajor, nil)
	p.primary.MustSQL(t, "postgres", "create table log (i int)", "create table filler as select g as id, md5(g::text) as pad from generate_series(1, 20000) g")
	nodes[0].Source("shop").Must(t, "attach", p.conninfo(), "--wait", "--quiet")
	join()
	nodes[0].Must(t, "cluster", "set", "replicas", "2")
	join()
	join()
	last := nodes[3]
	d := newEndpoint(t, last, "--branch-idle", "1s")

	p.cut()
	commit(t, p.primary, 1, 3) // the failover loses these, but not the branch
	caughtUp(t, nodes[0].Source("shop"), p.primary)
	uris := map[string]string{"dev": d.branch(last, "create", "dev", "--source", "shop")}
	mustQuery(t, uris["dev"], "update filler set pad = 'dev' where id % 100 = 0")
	uris["child"] = d.branch(last, "create", "child", "--from", "dev")
	mustQuery(t, uris["child"], "delete from filler where id % 7 = 0")
	digests := map[string]string{}
	for name, uri := range uris {
		digests[name] = mustQuery(t, uri, keptDigest)
	}
	check := func(when string) {
		t.Helper()
		for name, uri := range uris {
			eventually(t, name+" responds "+when, func() (bool, string) {
				got, err := pgtest.Query(t.Context(), uri, keptDigest)
				if err == nil && got != digests[name] {
					t.Fatalf("%s %s: %s, but it had %s", name, when, got, digests[name])
				}
				return err == nil, fmt.Sprint(err)
			})
			eventually(t, name+" commits "+when, func() (bool, string) { // a move to other nodes ends its sessions
				_, err := pgtest.Query(t.Context(), uri, "update log set i = i + 1")
				if err == nil {
					digests[name], err = pgtest.Query(t.Context(), uri, keptDigest)
				}
				return err == nil, fmt.Sprint(err)
			})
		}
	}

	noError(t, p.primary.Stop(t.Context(), pgtest.Immediate))
	p.promote()
	for range 5 {
		p.primary.MustSQL(t, "postgres", "update filler set pad = md5(pad)", "vacuum filler", "checkpoint")
	}
	want(t, uris["dev"], "select count(*) from log", "4")
	check("after the failover")
	eventually(t, "old history has left a node", func() (bool, string) {
		last.Source("shop").Run(t.Context(), "backup", "now")
		out := last.Source("shop").Run(t.Context(), "status").Stdout
		return strings.Contains(out, "older versions are read from the object store"), out
	})
	check("after trimming")

	join()
	for i, n := range nodes[:3] {
		name := fmt.Sprint("node", i+1)
		last.Must(t, "node", "drain", name)
		eventually(t, name+" is removed", succeeds(t, last, "node", "remove", name))
		n.Kill9()
		check("without " + name)
	}
}

// A branch that writes without end is stopped before its source is.
func TestBranchesLeaveDiskToTheirSource(t *testing.T) {
	disk := t.TempDir()
	smallDisk(t, disk, 1<<30+300<<20)
	n := nodetest.New(t, nodetest.Config{Binary: everpage, Data: filepath.Join(disk, "node")})
	s, d := shopPrimary(t, n), newEndpoint(t, n)
	uri := d.branch(n, "create", "dev")
	conn, acknowledged := connectTo(t, uri), 0
	for ; ; acknowledged++ {
		_, err := conn.Exec(t.Context(), "insert into orders select g, (select string_agg(md5(random()::text || g || i), '') from generate_series(1, 30) i) from generate_series(1, 10000) g").ReadAll()
		if err != nil && strings.Contains(err.Error(), "of its disk is free") {
			break
		} else if err != nil {
			t.Fatal(err)
		}
	}
	s.MustSQL(t, "shop", "insert into orders values (1)")
	caughtUp(t, n, s)
	if rows, _ := strconv.Atoi(mustQuery(t, uri+"@now", countOrders)); acknowledged == 0 || rows < 10000*acknowledged {
		t.Errorf("%d rows after %d commits", rows, acknowledged)
	}
	n.Must(t, "branch", "rm", "dev")
}

// An endpoint without room for another server still forwards to other endpoints.
func TestBranchesBehindAFullEndpoint(t *testing.T) {
	n := newNode(t)
	shopPrimary(t, n)
	full, other := newEndpoint(t, n, "--max-branches", "1"), newEndpoint(t, n)
	connectTo(t, full.branch(n, "create", "busy"))
	uri := other.branch(n, "create", "dev", "before_accident")
	queryFails(t, full.through(uri), countOrders, "too many branches are awake")
	connectTo(t, uri)
	want(t, full.through(uri), countOrders, "1000")
}

// An epoch ends with all of its commits if it has only two acceptors, or if most of them are removed by force.
func TestBranchesOutliveTheirAcceptors(t *testing.T) {
	for _, c := range []struct{ nodes, replicas, lost int }{{3, 2, 1}, {5, 3, 2}} {
		t.Run(fmt.Sprintf("%d of %d", c.lost, c.replicas), func(t *testing.T) {
			nodes := newCluster(t, c.nodes, "--dead-after", "1h")
			nodes[0].Must(t, "cluster", "set", "replicas", strconv.Itoa(c.replicas))
			shopPrimary(t, nodes[0])
			eventually(t, "all shards are replicated", func() (bool, string) {
				full, list := 0, nodeList(t, nodes[0])
				for _, n := range list {
					full += n.Full
				}
				return full == 8*c.replicas, fmt.Sprintf("%+v", list)
			})
			d := newEndpoint(t, nodes[0], "--server", (&nodetest.Cluster{Nodes: nodes}).Addresses())
			uri := d.branch(nodes[0], "create", "dev", "before_accident")
			mustQuery(t, uri, "delete from orders where id > 10")
			mustQuery(t, uri, "select pg_create_restore_point('deleted'), txid_current()")

			first := int(branchList(t, nodes[0])["dev"].Number) // the acceptors are consecutive hosts, from this one on
			survivor := nodes[(first+c.lost)%c.nodes]
			eventually(t, "a surviving acceptor has the commit", succeeds(t, survivor.Source("dev"), "lsn", "--name", "deleted"))
			for i := range c.lost {
				nodes[(first+i)%c.nodes].Kill9()
			}
			d.stop(syscall.SIGKILL)
			for i := range c.lost {
				eventually(t, "an acceptor is removed", succeeds(t, survivor, "node", "remove", fmt.Sprint("node", (first+i)%c.nodes+1), "--force"))
			}
			d.start()
			eventually(t, "the branch takes a commit again", func() (bool, string) {
				_, err := pgtest.Query(t.Context(), uri, "insert into orders select 11 except select id from orders")
				return err == nil, fmt.Sprint(err)
			})
			want(t, uri, "select sum(id) from orders", "66")
		})
	}
}
