package e2e

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"everpage/cmd/compute/clone"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

// cloneOwner is an account with a directory of clones and a supervisor.
type cloneOwner struct {
	dir, home string
	node      *nodetest.Node
	account   *syscall.Credential // nil: root
	through   []string            // a program that its commands are run by
}

// The supervisor has both, and no server may.
const (
	secretVariable   = "PGPASSWORD=of-the-supervisor"
	secretDescriptor = 9
)

func accountOfServer(t *testing.T, s *pgtest.Server) *syscall.Credential {
	t.Helper()
	var st syscall.Stat_t
	noError(t, syscall.Stat(s.DataDir(), &st))
	return &syscall.Credential{Uid: st.Uid, Gid: st.Gid}
}

// dirOfServer makes a directory that belongs to a server's account.
func dirOfServer(t *testing.T, s *pgtest.Server, parent string) string {
	t.Helper()
	dir, err := os.MkdirTemp(parent, "evi")
	noError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	if a := accountOfServer(t, s); errors.Join(os.Chown(dir, int(a.Uid), int(a.Gid)), os.Chmod(dir, 0o755)) != nil {
		t.Fatalf("%s can't be given away", dir)
	}
	return dir
}

func newCloneOwner(t *testing.T, n *nodetest.Node, s *pgtest.Server, account *syscall.Credential, through ...string) *cloneOwner {
	t.Helper()
	o := &cloneOwner{dir: dirOfServer(t, s, "/var/tmp"), node: n, account: account, through: through}
	o.home = filepath.Join(o.dir, "c")
	inherited, err := os.Open(s.DataDir())
	noError(t, err)
	defer inherited.Close()
	supervisor := o.command("supervise")
	supervisor.Env, supervisor.ExtraFiles = append(supervisor.Env, secretVariable), append(make([]*os.File, secretDescriptor-3), inherited)
	noError(t, supervisor.Start())
	t.Cleanup(func() {
		entries, _ := os.ReadDir(o.home)
		for _, e := range entries {
			if e.IsDir() && !strings.HasPrefix(e.Name(), ".") { // an SQL endpoint may have left its cache, .freespace
				o.must(t, "rm", e.Name())
			}
		}
		_, _ = supervisor.Process.Signal(syscall.SIGTERM), supervisor.Wait()
		if left := naming(o.home + "/"); len(left) > 0 {
			t.Errorf("processes are left: %q", left)
		}
	})
	eventually(t, "the supervisor listens", func() (bool, string) { return syscall.Access(filepath.Join(o.home, "supervisor.sock"), 0) == nil, "" })
	return o
}

func (o *cloneOwner) command(args ...string) *exec.Cmd {
	args = slices.Concat(o.through, []string{everpage, "clone"}, args, []string{"--clones", o.home, "--server", o.node.Address()})
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Dir, cmd.Env, cmd.SysProcAttr = o.dir, os.Environ(), &syscall.SysProcAttr{Credential: o.account}
	return cmd
}

func (o *cloneOwner) must(t *testing.T, args ...string) (stdout, stderr string) {
	t.Helper()
	var messages strings.Builder
	cmd := o.command(args...)
	cmd.Stderr = &messages
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("clone %s: %v: %s", strings.Join(args, " "), err, &messages)
	}
	return string(out), messages.String()
}

func (o *cloneOwner) create(t *testing.T, args ...string) (s clone.State) {
	t.Helper()
	out, _ := o.must(t, slices.Concat([]string{"create", "-o", "json"}, args)...)
	noError(t, json.Unmarshal([]byte(out), &s))
	return s
}

func (o *cloneOwner) state(t *testing.T, name string) clone.State {
	t.Helper()
	out, _ := o.must(t, "list", "-o", "json")
	var list []clone.State
	err := json.Unmarshal([]byte(out), &list)
	i := slices.IndexFunc(list, func(s clone.State) bool { return s.Name == name })
	if i < 0 {
		t.Fatalf("no clone %s in %s; error: %v", name, out, err)
	}
	return list[i]
}

// postmaster is the process ID in a clone's postmaster.pid.
func (o *cloneOwner) postmaster(t *testing.T, name string) (pid int) {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(o.home, name, "data", "postmaster.pid"))
	if _, scanErr := fmt.Sscan(string(b), &pid); err != nil || scanErr != nil {
		t.Fatal(err, scanErr)
	}
	return pid
}

// probes are shell commands by name, which succeed if they reach something.
type probes map[string]string

// script prints the names of those that succeed, in order.
func (p probes) script() string {
	var b strings.Builder
	for name, command := range p {
		fmt.Fprintf(&b, "(%s) >/dev/null 2>&1 && echo %s; ", command, name)
	}
	return "{ " + b.String() + "} | sort"
}

// reached fails unless exactly the named probes succeed in a clone.
func (p probes) reached(t *testing.T, c clone.State, names ...string) {
	t.Helper()
	want(t, c.URI, "drop table if exists probed; create table probed (name text); copy probed from program $probe$"+p.script()+"$probe$", "")
	slices.Sort(names)
	want(t, c.URI, "select coalesce(string_agg(name, ' ' order by name), '') from probed", strings.Join(names, " "))
}

// withLinks adds probes that put a symbolic link among a clone's sockets, and one that does so in its data directory.
func (p probes) withLinks(o *cloneOwner, name string) probes {
	sockets := filepath.Join(o.home, name, "socket")
	p = maps.Clone(p)
	p["link"] = "ln -s other " + sockets + "/link"
	p["movedlink"] = "ln -s other moved && { mv moved " + sockets + " || ln -P moved " + sockets + "; }"
	p["datalink"] = `ln -s other link && perl -e 'rename "link", "base/link" or exit 1' && rm base/link`
	return p
}

func connectProbe(address string) string {
	return fmt.Sprintf(`perl -MSocket -e 'socket(S, PF_UNIX, SOCK_STREAM, 0) && connect(S, pack("S", AF_UNIX) . "%s") or exit 1'`, strings.Replace(address, "@", `\x00`, 1))
}

// primaryProbes are the ways to a primary that its account has.
func primaryProbes(t *testing.T, s *pgtest.Server) probes {
	t.Helper()
	abstract, err := net.Listen("unix", "@"+rand.Text())
	noError(t, err)
	t.Cleanup(func() { abstract.Close() })
	return probes{
		"port":     fmt.Sprintf(`perl -MSocket -e 'socket(S, PF_INET, SOCK_STREAM, 0) && connect(S, sockaddr_in(%d, INADDR_LOOPBACK)) or exit 1'`, s.Port()),
		"socket":   connectProbe(fmt.Sprintf("%s/.s.PGSQL.%d", s.SocketDir(), s.Port())),
		"abstract": connectProbe(abstract.Addr().String()),
		"read":     "cat " + s.DataDir() + "/PG_VERSION",
		"write":    ": >>" + s.DataDir() + "/PG_VERSION",
		"proc":     fmt.Sprintf("cat /proc/%d/cwd/PG_VERSION", s.Pid()),
		"list":     fmt.Sprintf("cat /proc/%d/cmdline", s.Pid()),
		"signal":   fmt.Sprint("kill -0 ", s.Pid()),
		"sysv":     fmt.Sprintf(`awk '$5 == %d { found = 1 } END { exit !found }' /proc/sysvipc/shm`, s.Pid()),
		"posix":    "ls " + dirOfServer(t, s, "/dev/shm"),
	}
}

// A clone's server sees only itself, although it has the account of the primary and of other clones.
func TestCloneSeesOnlyItself_Slow(t *testing.T) {
	t.Parallel()
	if out, err := exec.CommandContext(t.Context(), "./fuse.sh").CombinedOutput(); err != nil {
		t.Fatalf("fuse.sh: %v: %s", err, out)
	}
	n := newNode(t)
	s := shopPrimary(t, n)
	s.MustSQL(t, "shop", "create tablespace apart location '"+dirOfServer(t, s, "/var/tmp")+"'", "create table spaced tablespace apart as select 7 as a", "checkpoint")
	caughtUp(t, n, s)
	account, all := accountOfServer(t, s), primaryProbes(t, s)
	control := exec.Command("sh", "-c", all.script())
	control.SysProcAttr = &syscall.SysProcAttr{Credential: account}
	if out, err := control.Output(); len(strings.Fields(string(out))) != len(all) {
		t.Fatalf("outside of a clone only these probes succeed: %q; error: %v", out, err)
	}
	all["descriptor"] = fmt.Sprintf("cat /proc/self/fd/%d/PG_VERSION || cat /proc/1/fd/%[1]d/PG_VERSION || ls -l /proc/self/fd | grep -F %s", secretDescriptor, s.DataDir())
	all["environment"] = "cat /proc/[0-9]*/environ 2>/dev/null | tr '\\0' '\\n' | grep '^PGPASSWORD='"
	all["privileges"] = `grep -E '^(NoNewPrivs:.0|Cap(Prm|Eff|Amb):.0*[1-9a-f])' /proc/self/status`

	for name, as := range map[string]*syscall.Credential{"root": nil, "ordinary user": account} {
		t.Run(name, func(t *testing.T) {
			o := newCloneOwner(t, n, s, as)
			files := dirOfServer(t, s, "/var/tmp")
			mounted, copied := o.create(t, "mounted", "--allow-read", files), o.create(t, "copied", "--copy")
			connected := o.create(t, "connected", "--allow-network", "--allow-write", files)
			for _, c := range []struct {
				clone.State
				other   string
				reaches []string
			}{{mounted, "copied", []string{"allowed"}}, {copied, "mounted", nil}, {connected, "mounted", []string{"allowed", "allowedwrite", "port"}}} {
				p := probes{
					"own": connectProbe(filepath.Join(o.home, c.Name, "socket/.s.PGSQL.5432")), "clonesocket": connectProbe(filepath.Join(o.home, c.other, "socket/.s.PGSQL.5432")),
					"clonefiles": "ls " + filepath.Join(o.home, c.other, "data"), "clonesignal": fmt.Sprint("kill -0 ", o.postmaster(t, c.other)),
					"description": "ls " + filepath.Join(o.home, c.Name, "clone.json"), "supervisor": "ls " + filepath.Join(o.home, "supervisor.sock"),
					"allowed": "ls " + files, "allowedwrite": "touch " + files + "/file",
				}
				for name, command := range all {
					p[name] = command
				}
				for _, gap := range c.NotIsolated {
					switch {
					case c.Network && gap == "abstract Unix sockets": // Linux before 6.12
						c.reaches = append(c.reaches, "abstract")
					case strings.Contains(gap, "symbolic link"): // Linux before 5.19
						c.reaches = append(c.reaches, "link", "movedlink")
					default:
						t.Errorf("clone %s does not isolate %q", c.Name, gap)
					}
				}
				p.withLinks(o, c.Name).reached(t, c.State, append(c.reaches, "own", "datalink")...)
				want(t, c.URI, "create extension pg_trgm", "")
				want(t, c.URI, `select concat_ws(' ', a, similarity('a', 'a'), timestamptz '2026-07-01 12:00+00' at time zone 'Asia/Tokyo', 'a' < 'B' collate "und-x-icu",
					upper('é' collate "C.utf8"), to_tsvector('english', 'the cats')) from spaced`, "7 1 2026-07-01 21:00:00 t É 'cat':2")
			}

			// An orphan that fails is not taken for a crashed backend.
			const checkpointer = "select pid from pg_stat_activity where backend_type = 'checkpointer'"
			before, _ := pgtest.Query(t.Context(), copied.URI, checkpointer)
			want(t, copied.URI, `copy probed from program 'p=$(sh -c "(sleep 0.1; exit 3) >/dev/null & echo \$!"); while kill -0 $p; do sleep 0.01; done'`, "")
			want(t, copied.URI, checkpointer, before)

			// postmaster.pid is valid outside, too.
			noError(t, syscall.Kill(o.postmaster(t, "mounted"), syscall.SIGKILL))
			stop := exec.Command(filepath.Join(copied.Bin, "pg_ctl"), "stop", "-D", filepath.Join(o.home, "copied", "data"))
			stop.Dir, stop.SysProcAttr = "/", &syscall.SysProcAttr{Credential: account}
			if out, err := stop.CombinedOutput(); err != nil {
				t.Fatalf("pg_ctl stop: %v: %s", err, out)
			}
			eventually(t, "the killed clone is back, and the stopped one is not", func() (bool, string) {
				got, err := pgtest.Query(t.Context(), mounted.URI, "select count(*) from probed where name in ('allowed', 'own')")
				return got == "2" && o.state(t, "copied").State == clone.Stopped, fmt.Sprint(got, err)
			})
			byHand(t, o, account, copied)
			o.must(t, "start", "copied", "--allow-write", files)
			probes{"allowed": "touch " + files + "/other"}.reached(t, copied, "allowed")

			standbyInSandbox(t, o, s, all)
		})
	}

	t.Run("without namespaces", func(t *testing.T) {
		o := newCloneOwner(t, n, s, nil, "setpriv", "--bounding-set", "-sys_admin")
		for clone, network := range map[string]bool{"offline": false, "online": true} {
			o.must(t, "create", clone, "--copy", fmt.Sprint("--allow-network=", network))
			state := o.state(t, clone)
			reaches := []string{"datalink"}
			if network {
				reaches = append(reaches, "port")
			}
			for text, names := range map[string][]string{
				"all files": {"read", "write"}, "through /proc": {"proc", "list"}, "list of processes": {"list"}, "signals": {"signal"},
				"abstract": {"abstract"}, "sockets in the file system": {"socket"}, "System V and POSIX": {"sysv", "posix"},
				"symbolic link": {"link", "movedlink"},
			} {
				if strings.Contains(state.IsolationWarning(), text) {
					reaches = append(reaches, names...)
				}
			}
			all.withLinks(o, clone).reached(t, state, reaches...)
		}
	})
}

// byHand checks that the supervisor starts no second server on a stopped clone's directory.
func byHand(t *testing.T, o *cloneOwner, account *syscall.Credential, c clone.State) {
	t.Helper()
	server := exec.Command(filepath.Join(c.Bin, "postgres"), "-D", filepath.Join(o.home, c.Name, "data"))
	server.Dir, server.SysProcAttr = "/", &syscall.SysProcAttr{Credential: account}
	noError(t, server.Start())
	defer func() { _, _ = server.Process.Signal(syscall.SIGINT), server.Wait() }()
	eventually(t, "a server that was started by hand", func() (bool, string) {
		_, err := pgtest.Query(t.Context(), c.URI, "select 1")
		return err == nil, fmt.Sprint(err)
	})
	if out, err := o.command("start", c.Name).CombinedOutput(); err == nil || !strings.Contains(string(out), "still use the data directory") {
		t.Errorf("a second server on the directory: %s; error: %v", out, err)
	}
	o.must(t, "stop", c.Name)
}

// standbyInSandbox checks that a standby gets WAL from a node and from the primary's socket, and has nothing else.
func standbyInSandbox(t *testing.T, o *cloneOwner, s *pgtest.Server, all probes) {
	t.Helper()
	fetching := o.create(t, "fetching", "--standby")
	streaming := o.create(t, "streaming", "--standby", "--primary", fmt.Sprintf("host=%s port=%d user=postgres", s.SocketDir(), s.Port()))
	value := s.MustSQL(t, "shop", "insert into orders select count(*) from orders", "select count(*) from orders")[0][0]
	s.MustSQL(t, "shop", "select pg_switch_wal()")
	eventually(t, "both standbys follow", func() (bool, string) {
		a, errA := pgtest.Query(t.Context(), fetching.URI, "select count(*) from orders")
		b, errB := pgtest.Query(t.Context(), streaming.URI, "select count(*) || status from orders, pg_stat_wal_receiver group by status")
		return a == value && b == value+"streaming", fmt.Sprint(a, errA, b, errB)
	})
	want(t, streaming.URI, "select pg_promote()::text", "true")
	all.reached(t, streaming, "port", "abstract", "socket")
}

// PostgreSQL may be installed anywhere, also around a data directory.
func TestCloneOfAnInstallationElsewhere_Slow(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	s := pgtest.New(t, pgtest.Config{Major: 14, Settings: primarySettings()})
	attach(t, n, s)
	bin := binOf(t, 14)
	prefix := dirOfServer(t, s, "/var/tmp")
	noError(t, errors.Join(os.Symlink(bin, prefix+"/bin"), os.MkdirAll(prefix+"/data", 0o755)))
	c := newCloneHome(t, n).create(t, "a", "--pg-bin", prefix+"/bin")
	want(t, c.URI, "create extension pgcrypto", "")
	want(t, c.URI, "select length(digest('a', 'sha256')) || ' ' || (timestamptz '2026-07-01 12:00+00' at time zone 'Asia/Tokyo')", "32 2026-07-01 21:00:00")
	probes{"program": prefix + "/bin/psql --version", "data": "ls " + prefix + "/data"}.reached(t, c, "program")
}

// The first client that gets into a new clone, by socket or port, finds it durable and its collations checked.
func TestCloneOpensWhenReady_Slow(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	s := shopPrimary(t, n)
	s.MustSQL(t, "shop", `create table words (w text collate "und-x-icu")`, "create index by_word on words (w)", "update pg_collation set collversion = 'older' where collname = 'und-x-icu'")
	caughtUp(t, n, s)
	h := newCloneHome(t, n)
	port := freePort(t)
	for name, way := range map[string]struct {
		uri  string
		args []string
	}{
		"socket": {"postgresql://postgres@/shop?port=5432&host=" + h.Dir + "/socket/socket", nil},
		"port":   {fmt.Sprintf("postgresql://app:changed@127.0.0.1:%d/shop?sslmode=disable", port), []string{"--allow-network", "--port", fmt.Sprint(port)}},
	} {
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		var first sync.WaitGroup
		first.Go(func() {
			for ctx.Err() == nil {
				valid, err := pgtest.Query(ctx, way.uri, "select indisvalid::text from pg_index where indexrelid = 'by_word'::regclass")
				if err != nil {
					continue
				}
				if c, err := clone.Home(h.Dir).Get(name); err != nil || c.Phase != clone.Ready || valid != "false" {
					t.Errorf("the first client by %s finds indisvalid = %s in %+v; error: %v", name, valid, c, err)
				}
				return
			}
			t.Errorf("no client got in by %s", name)
		})
		_, err := h.Create(ctx, append([]string{name}, way.args...)...)
		if err != nil {
			t.Error(err)
			cancel()
		}
		first.Wait()
		cancel()
	}
}

// A clone that fills the disk with WAL is stopped. Its neighbour goes on, and so does the clone when there is room again.
func TestCloneFillsTheDisk_Slow(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	shopPrimary(t, n)
	dir, err := os.MkdirTemp("/tmp", "evd")
	noError(t, errors.Join(err, unix.Mount("tmpfs", dir, "tmpfs", 0, "size=320m")))
	t.Cleanup(func() { _, _ = unix.Unmount(dir, unix.MNT_DETACH), os.Remove(dir) })
	clones, err := nodetest.StartClonesIn(dir, n)
	noError(t, err)
	t.Cleanup(func() { _ = clones.Close() })
	h := cloneHome{clones}
	writer, neighbour := h.create(t, "a"), h.create(t, "b")
	_, before := h.processes(t, "b")
	want(t, writer.URI, "insert into orders values (1)", "")
	want(t, writer.URI, "select count(pg_create_physical_replication_slot('keeps_wal', true))", "1")
	if _, err := pgtest.Query(t.Context(), writer.URI, "select count(pg_logical_emit_message(false, 'x', repeat('x', 1000000))), count(pg_sleep(0.01)) from generate_series(1, 1000)"); err == nil {
		t.Fatal("a gigabyte of WAL fits on the disk")
	}
	eventually(t, "clone list tells why the clone is stopped", func() (bool, string) {
		a := h.list(t)[0]
		return a.State == clone.Stopped && strings.Contains(a.Problem, "filling the disk"), fmt.Sprintf("%+v", a)
	})
	for _, sql := range []string{"insert into orders select generate_series(1, 1000)", "do 'begin perform pg_switch_wal(); end'", "insert into orders values (0)", "checkpoint"} {
		want(t, neighbour.URI, sql, "")
	}
	want(t, neighbour.URI, "select count(*) from orders", "1001")
	if log, err := os.ReadFile(filepath.Join(dir, "b", "server.log")); err != nil || strings.Contains(string(log), "No space") {
		t.Errorf("the neighbour's log: %s; error: %v", log, err)
	}
	if _, after := h.processes(t, "b"); after != before {
		t.Error("the neighbour was restarted")
	}
	noError(t, unix.Mount("tmpfs", dir, "tmpfs", unix.MS_REMOUNT, "size=1g"))
	n.Must(t, "clone", "start", "a", "--clones", dir)
	want(t, writer.URI, "select count(*) from orders", "1")
}
