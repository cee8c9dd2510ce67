package sqlproxy

import (
	"context"
	"crypto/md5"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"everpage/cmd/compute/endpoint/rights"
	"everpage/cmd/internal/hba"
	"everpage/wal/pg"
)

// greet is a server that lets everybody in and answers each query with one value. It ends with the test.
func greet(t *testing.T, socket, value string) {
	t.Helper()
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	done := make(chan struct{})
	t.Cleanup(func() { l.Close(); <-done })
	go func() {
		defer close(done)
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			to := pgproto3.NewBackend(conn, conn)
			_, err = to.ReceiveStartupMessage()
			to.Send(&pgproto3.AuthenticationOk{})
			to.Send(&pgproto3.BackendKeyData{ProcessID: 1, SecretKey: []byte("key.")})
			to.Send(&pgproto3.ReadyForQuery{TxStatus: 'I'})
			for err == nil {
				if err = to.Flush(); err != nil {
					break
				}
				var m pgproto3.FrontendMessage
				if m, err = to.Receive(); err == nil {
					if _, query := m.(*pgproto3.Query); !query {
						break
					}
					to.Send(&pgproto3.DataRow{Values: [][]byte{[]byte(value)}})
					to.Send(&pgproto3.CommandComplete{CommandTag: []byte("SELECT 1")})
					to.Send(&pgproto3.ReadyForQuery{TxStatus: 'I'})
				}
			}
			conn.Close()
		}
	}()
}

// oneRole is a cluster with the superuser r and the database d.
func oneRole(password string) *rights.State {
	role := rights.Role{Oid: 10, Name: "r", Attributes: rights.Attributes{Superuser: true}, CanLogin: true, Secret: fmt.Sprintf("md5%x", md5.Sum([]byte(password+"r")))}
	return &rights.State{Roles: map[pg.Oid]rights.Role{10: role}, Databases: []rights.Database{{Oid: 5, Name: "d", AllowConnections: true}}}
}

// startProxy serves clients until stop is called or the test ends. conninfo is that of role r, without a password.
func startProxy(t *testing.T, c Config) (conninfo string, stop func()) {
	t.Helper()
	l, err := net.Listen("tcp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- Serve(ctx, l, c) }()
	stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(stop)
	return fmt.Sprintf("host=127.0.0.1 port=%d user=r sslmode=disable", l.Addr().(*net.TCPAddr).Port), stop
}

// only serves one source.
func only(s fakeSource) Config { return several(map[string]fakeSource{defaultSource: s}) }

func several(sources map[string]fakeSource) Config {
	return Config{Backend: fakeBackend(sources), Log: slog.New(slog.DiscardHandler)}
}

// fakeBackend has sources, but no branches.
type fakeBackend map[string]fakeSource

func (b fakeBackend) Sources(context.Context) ([]string, error) {
	return slices.Sorted(maps.Keys(b)), nil
}
func (b fakeBackend) Source(name string) (Source, error)            { return b[name], nil }
func (fakeBackend) Branch(context.Context, string) (*Branch, error) { return nil, nil }

// fakeSource resolves every target to the LSN at, and keeps no server. A test sets the functions that it needs.
type fakeSource struct {
	Source
	now    func(context.Context) (Moment, error)
	rights func(context.Context, Moment, pg.Oid) (*rights.State, error)
	hba    func(context.Context, Moment) (*hba.Rules, error)
	open   func(context.Context, Demand) (*Server, error)
	backup func(context.Context, Moment) (*Backup, error)
}

func (s fakeSource) Now(ctx context.Context) (Moment, error)               { return s.now(ctx) }
func (s fakeSource) HBA(ctx context.Context, m Moment) (*hba.Rules, error) { return s.hba(ctx, m) }
func (s fakeSource) Open(ctx context.Context, d Demand) (*Server, error)   { return s.open(ctx, d) }
func (fakeSource) Kept(Moment) bool                                        { return false }
func (s fakeSource) Backup(ctx context.Context, m Moment) (*Backup, error) { return s.backup(ctx, m) }

func (s fakeSource) Rights(ctx context.Context, m Moment, database pg.Oid) (*rights.State, error) {
	return s.rights(ctx, m, database)
}

func (fakeSource) Resolve(context.Context, string, string) (Moment, error) {
	return Moment{Branch: 1, LSN: at}, nil
}

func noRules(context.Context, Moment) (*hba.Rules, error) { return nil, nil }

// A session gets a server that runs and that nobody has written to. Its password is that of today, though the roles of the moment are read once.
func TestServerOfASession(t *testing.T) {
	dir := t.TempDir()
	greet(t, filepath.Join(dir, "written"), "t")
	greet(t, filepath.Join(dir, "fresh"), "f")
	if err := os.Symlink("fresh", filepath.Join(dir, "away")); err != nil { // a link to another server is not followed
		t.Fatal(err)
	}
	var password atomic.Value
	password.Store("secret")
	var written atomic.Uint64
	next := []string{"away", "written", "fresh"}
	var said []string // by one session after the other
	past := 0
	conninfo, stop := startProxy(t, only(fakeSource{
		now: func(context.Context) (Moment, error) { return Moment{Branch: 1, LSN: at + pg.LSN(written.Add(1))}, nil },
		rights: func(_ context.Context, m Moment, _ pg.Oid) (*rights.State, error) {
			if m.LSN == at {
				past++
				return oneRole("secret"), nil
			}
			return oneRole(password.Load().(string)), nil
		},
		hba: noRules,
		open: func(context.Context, Demand) (*Server, error) {
			name := next[0]
			turn := func(why string) func() {
				return func() { said, next = append(said, name+" "+why), next[1:] }
			}
			return &Server{Socket: filepath.Join(dir, name), WasWritten: "was it?", Retire: turn("retired"), Lost: turn("lost"), Release: func() {}}, nil
		},
	}))
	connect := func(password string) error {
		c, err := pgconn.Connect(t.Context(), conninfo+" dbname=d@then password="+password)
		if err != nil {
			return err
		}
		return c.Close(t.Context())
	}
	for range 2 {
		if err := connect("secret"); err != nil {
			t.Fatal(err)
		}
	}
	password.Store("changed")
	if refused, ok := errors.AsType[*pgconn.PgError](connect("secret")); !ok || refused.Code != codePassword {
		t.Errorf("a password that was changed: %v", refused)
	}
	if err := connect("changed"); err != nil {
		t.Error(err)
	}
	stop()
	if want := []string{"away lost", "written retired"}; !slices.Equal(said, want) || past != 1 {
		t.Errorf("servers: %q, want %q; the moment's roles were read %d times, want 1", said, want, past)
	}
}
