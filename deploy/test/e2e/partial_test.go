package e2e

import (
	"errors"
	"fmt"
	"io/fs"
	"log"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
	"unsafe"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sys/unix"

	"everpage/cmd/compute/clone"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/pageapi"
)

// withoutFUSE runs a command that can create namespaces, but cannot open /dev/fuse.
var withoutFUSE = []string{"unshare", "--mount", "sh", "-c", `mount --bind -o nodev /dev/fuse /dev/fuse && exec "$@"`, "sh"}

// denyArg, a system call's number and a command make this program run the command as a strict container would.
const denyArg = "deny-system-call"

func init() { // on the main thread, to which the filter applies
	if len(os.Args) > 3 && os.Args[1] == denyArg {
		log.Fatal(execDenying(os.Args[2], os.Args[3:]))
	}
}

func execDenying(call string, command []string) error {
	number, err := strconv.ParseUint(call, 10, 32)
	if err != nil {
		return err
	}
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS},
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: uint32(number), Jf: 1},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ERRNO | uint32(unix.EPERM)},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
	}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return err
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	_, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return errno
	}
	return unix.Exec(command[0], command, os.Environ())
}

const partialSchema = `
create table unrelated as select generate_series(1, 1000) id;
create table hidden as select generate_series(1, 70) id;
create function swallow() returns bigint language plpgsql as
  $$ begin return (select count(*) from public.hidden); exception when others then return 0; end $$;
create table measured as select generate_series(1, 1000) id;
create table elsewhere (id serial primary key, name text collate "en-x-icu" unique, body text) tablespace other;
insert into elsewhere (name, body) select 'a', string_agg(md5(i::text), '') from generate_series(1, 1000) i;
create unlogged table scratch (id int primary key);
select lo_from_bytea(4711, 'large');`

// partialCopies makes private clones under a supervisor that cannot mount.
type partialCopies struct {
	*cloneOwner
	primary *pgtest.Server
	pool    *clone.Pool
	at      pageapi.Position
	notes   strings.Builder
}

func newPartialCopies(t *testing.T, n *nodetest.Node, s *pgtest.Server, through []string) *partialCopies {
	t.Helper()
	client, err := n.Client()
	noError(t, err)
	t.Cleanup(func() { client.Close() })
	p := &partialCopies{cloneOwner: newCloneOwner(t, n, s, nil, through...), primary: s, at: pageapi.Position{LSN: caughtUp(t, n, s)}}
	home := clone.Home(p.home)
	like := clone.Request{Servers: []string{n.Address()}, Lease: time.Hour, Isolation: clone.SandboxOptional}
	p.pool = &clone.Pool{Home: home, Supervisor: clone.NewClient(home, everpage), Pages: client, Like: like}
	p.pool.Supervisor.Warnings = &p.notes
	return p
}

// once runs fn with the directory of a clone and the URI of its database postgres.
func (p *partialCopies) once(t *testing.T, fn func(dir, uri string)) error {
	return p.pool.Once(t.Context(), p.at, func(config *pgconn.Config) error {
		fn(filepath.Dir(config.Host), fmt.Sprintf("postgresql://%s@/postgres?host=%s&port=%d", config.User, config.Host, config.Port))
		return nil
	})
}

func (p *partialCopies) readsWhatIsNeeded(t *testing.T) {
	primary := p.primary.URI("postgres")
	err := p.once(t, func(dir, uri string) {
		for _, query := range []string{
			"select swallow()", "select pg_relation_size('measured')", "select md5(body) from elsewhere where id = 1", "select lo_get(4711)",
		} {
			want(t, uri, query, mustQuery(t, primary, query))
		}
		queryFails(t, uri, "insert into elsewhere (name) values ('a')", "elsewhere_name_key")
		want(t, uri, "insert into scratch values (1) returning id", "1")
		mustQuery(t, uri, "create database copied strategy file_copy")
		want(t, uri+"&dbname=copied", "select count(*) from inherited", "5")

		file := filepath.Join(dir, "data", mustQuery(t, primary, "select pg_relation_filepath('unrelated')"))
		if _, err := os.Stat(file); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("a table that nothing has read has a file; error: %v", err)
		}
		if _, err := p.pool.Supervisor.Keep(t.Context(), filepath.Base(dir)); err == nil {
			t.Error("a partial copy has become an ordinary clone")
		}
		waitLeases(t, p.node, 1)
	})
	noError(t, err)
	waitLeases(t, p.node, 0)
}

func (p *partialCopies) failsWithoutNodes(t *testing.T) {
	err := p.once(t, func(_, uri string) {
		conn, err := pgconn.Connect(t.Context(), uri)
		noError(t, err)
		defer conn.Close(t.Context())
		// Afterwards the function lacks no catalog, and only its table.
		const prepare = `begin; alter table hidden rename to aside; create table hidden (id int); select swallow(); rollback`
		if _, err := conn.Exec(t.Context(), prepare).ReadAll(); err != nil {
			t.Fatal(err)
		}
		p.pool.Pages.Close()
		if _, err := conn.Exec(t.Context(), "select swallow()").ReadAll(); err == nil {
			t.Error("a function has swallowed the error about a missing table")
		}
	})
	file := mustQuery(t, p.primary.URI("postgres"), "select pg_relation_filepath('hidden')")
	if err == nil || !strings.Contains(err.Error(), "could not copy relation "+file) {
		t.Errorf("got error %v, want one about %s", err, file)
	}
}

func TestPartialCopies_Slow(t *testing.T) {
	t.Parallel()
	n, s := newNode(t), newPrimary(t)
	s.MustSQL(t, "postgres", fmt.Sprintf("create tablespace other location '%s'", dirOfServer(t, s, "/var/tmp")), partialSchema)
	s.MustSQL(t, "template1", "create table inherited as select generate_series(1, 5)")
	attach(t, n, s)

	for name, through := range map[string][]string{"in a container": unprivileged, "in the sandbox": withoutFUSE} {
		t.Run(name, func(t *testing.T) {
			p := newPartialCopies(t, n, s, through)
			p.readsWhatIsNeeded(t)
			p.failsWithoutNodes(t)
		})
	}
	self, err := os.Executable()
	noError(t, err)
	for name, number := range map[string]int{"seccomp": unix.SYS_SECCOMP, "process_vm_readv": unix.SYS_PROCESS_VM_READV} {
		t.Run("all is copied without "+name, func(t *testing.T) {
			p := newPartialCopies(t, n, s, slices.Concat(unprivileged, []string{self, denyArg, fmt.Sprint(number)}))
			err := p.once(t, func(_, uri string) { want(t, uri, "select swallow()", "70") })
			notes := p.notes.String()
			if err != nil || !strings.Contains(notes, "copying all relations") || !strings.Contains(notes, name) {
				t.Errorf("error %v, and notes:\n%s", err, notes)
			}
		})
	}
}
