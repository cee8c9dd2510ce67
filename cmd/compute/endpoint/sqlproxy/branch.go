package sqlproxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"everpage/cmd/compute/endpoint/rights"
	"everpage/cmd/compute/sortorder"
	"everpage/cmd/internal/hba"
	"everpage/wal/pg"
)

// Branch is a branch, as a session finds it before its login.
type Branch struct {
	Name, Login, Password, Database string
	Restricted                      bool   // it is a developer's; see authorize
	Account                         string // under which its sessions and clones count towards the limits
	Closed                          error  // why its past cannot be read; nil if it can
	Number                          uint32
	EarlierNumbers                  []uint32   // of its lineages before restores
	Opened                          pg.LSN     // its history starts here; 0: it has none yet
	Rules                           *hba.Rules // nil rules admit everybody

	// Wake finds or starts its server. gone is an epoch whose endpoint does not respond, or 0.
	Wake func(ctx context.Context, gone uint64) (*BranchServer, error)
}

// BranchServer is the server of a branch.
type BranchServer struct {
	Epoch    uint64
	Password string // of the branch that has the name now
	Endpoint string // the endpoint that runs the server. Empty: this one does, and the fields below are set

	Socket    string
	Life      context.Context // ends when the server does
	AwaitSafe func() error    // must succeed before output of the server is passed on
	Lost      func()          // says that the server does not accept connections
	Release   func()

	// Privileges reads what Branch.authorize needs.
	Privileges func(ctx context.Context, role, database string) (createDB, setRole bool, err error)
	// ReportUnlogged returns true once if the server has started with emptied unlogged tables.
	ReportUnlogged func() bool
	// Unsorted returns a warning if a database has indexes that await REINDEX for their order.
	Unsorted func(ctx context.Context, database string) string
	// PartitionWarning names the tables whose rows may be in the wrong range partitions, if there are any.
	PartitionWarning string
	// DamageWarning is set if the server has started with damaged pages.
	DamageWarning string
}

// ErrTooMany marks an error that a client should get as too_many_connections.
var ErrTooMany = errors.New("too many connections")

// serveBranch is serve for a session that names a branch.
func (p *Proxy) serveBranch(ctx context.Context, s *session, want wanted, b *Branch, loggedIn func() error) error {
	s.named = b.Name
	if err := b.logIn(ctx, p, s, want); err != nil {
		return s.refuse(err)
	}
	leave, err := p.sessions.enter(b.Account, rights.Role{Name: want.user})
	if err != nil {
		return s.refuse(err)
	}
	defer leave()
	if err := loggedIn(); err != nil {
		return err
	}
	if want.target != "" {
		return p.serveBranchAt(ctx, s, want, b)
	}
	l, greeting, server, err := b.connect(ctx, s, want)
	if errors.Is(err, ErrTooMany) {
		err = &refusal{code: codeTooMany, message: err.Error()}
	}
	if err != nil {
		return s.refuse(err)
	}
	defer server.Release()
	defer l.conn.Close()
	r := &relay{visit: &visit{session: s}}
	r.link.Store(l)
	if greeting.ready != nil {
		for _, warning := range server.warnings(ctx, want.database) {
			greeting.messages, _ = warning.Encode(greeting.messages) // it is short enough
		}
		key, forget := p.cancels.add(r)
		defer forget()
		if greeting.messages, err = key.Encode(greeting.messages); err != nil {
			return err
		}
	}
	if err := server.AwaitSafe(); err != nil { // a login trigger may have committed
		return s.refuse(err)
	}
	if s.to.Flush() != nil || !r.pass(greeting) {
		return nil
	}
	return relayBranch(s, l, server)
}

// warnings returns those for a new session. Another endpoint sends its own.
func (s *BranchServer) warnings(ctx context.Context, database string) (list []pgproto3.NoticeResponse) {
	if s.Endpoint != "" {
		return nil
	}
	if s.ReportUnlogged() {
		list = append(list, unloggedWarning)
	}
	if message := s.Unsorted(ctx, database); message != "" {
		list = append(list, pgproto3.NoticeResponse{
			Severity: "WARNING", SeverityUnlocalized: "WARNING", Code: "01000", Message: message,
			Detail: "While indexes are invalid, " + sortorder.EffectOfMarks + ".",
			Hint:   "Run this once, preferably in the --init script of the parent branch: " + sortorder.Rebuild,
		})
	}
	if s.DamageWarning != "" {
		list = append(list, pgproto3.NoticeResponse{Severity: "WARNING", SeverityUnlocalized: "WARNING", Code: "01000", Message: s.DamageWarning})
	}
	if s.PartitionWarning != "" {
		list = append(list, pgproto3.NoticeResponse{
			Severity: "WARNING", SeverityUnlocalized: "WARNING", Code: "01000", Message: s.PartitionWarning,
			Detail: sortorder.EffectOnPartitions + ".",
		})
	}
	return list
}

var unloggedWarning = pgproto3.NoticeResponse{
	Severity: "WARNING", SeverityUnlocalized: "WARNING", Code: "01000",
	Message: "unlogged tables have started empty on the branch's new server",
	Hint:    "To keep the rows of a table, use ALTER TABLE ... SET LOGGED.",
}

// forwardedSetting marks the session of another endpoint, which must not be forwarded again.
const forwardedSetting = "everpage.forwarded"

// maxTakeovers bounds how often one session finds a branch's server gone.
const maxTakeovers = 4

// connect begins a session on the branch's server, here or behind another endpoint.
func (b *Branch) connect(ctx context.Context, s *session, want wanted) (l *link, greeting reply, server *BranchServer, err error) {
	parameters := want.forwarded(s.parameters)
	_, forwarded := parameters[forwardedSetting]
	delete(parameters, forwardedSetting)
	delete(parameters, sourceSetting)
	var gone uint64
	for range maxTakeovers {
		if server, err = b.Wake(ctx, gone); err != nil {
			return nil, greeting, nil, err
		}
		if server.Endpoint != "" {
			server.Life, server.AwaitSafe, server.Lost, server.Release = ctx, func() error { return nil }, func() {}, func() {}
		}
		switch {
		case server.Password != b.Password:
			err = &refusal{code: codePassword, message: fmt.Sprintf("branch %q was replaced by another one of that name", b.Name)}
		case server.Endpoint == "":
			err = b.authorize(want, func(role string) (bool, bool, error) { return server.Privileges(ctx, role, want.database) })
			if err == nil {
				l, greeting, err = dial(ctx, server.Socket, parameters)
			} else if server.Life.Err() != nil {
				err = fmt.Errorf("%w: %w", errNoServer, err)
			}
		case forwarded:
			err = &refusal{code: codeElsewhere, message: fmt.Sprintf("branch %q is served at %s", b.Name, server.Endpoint)}
		default:
			l, greeting, err = dialEndpoint(ctx, server.Endpoint, b, parameters)
		}
		if err == nil {
			return l, greeting, server, nil
		}
		if !errors.Is(err, errNoServer) {
			server.Release()
			break
		}
		server.Lost()
		server.Release()
		gone = server.Epoch
	}
	return nil, greeting, nil, err
}

// guarded passes on what a server has said once that is safe.
type guarded struct {
	io.Writer
	server *BranchServer
}

func (g guarded) Write(b []byte) (int, error) {
	if err := g.server.AwaitSafe(); err != nil {
		return 0, err
	}
	return g.Writer.Write(b)
}

// relayBranch returns when the client or the server has left.
func relayBranch(s *session, l *link, server *BranchServer) error {
	var copying sync.WaitGroup
	defer copying.Wait()
	interrupt := func() {
		l.conn.Close()
		_ = errors.Join(s.conn.SetReadDeadline(time.Now()), s.conn.SetWriteDeadline(time.Now().Add(farewellWait)))
	}
	defer interrupt()
	defer context.AfterFunc(server.Life, interrupt)()
	copying.Go(func() {
		_, _ = io.Copy(l.conn, s.conn)
		l.conn.Close()
	})
	out := &framer{to: s.conn}
	_, _ = io.Copy(guarded{out, server}, l.from)
	if server.Life.Err() == nil || !out.between() {
		return nil
	}
	return s.refuse(&refusal{codeShutdown, "terminating connection: " + context.Cause(server.Life).Error(),
		"A commit that has not returned may or may not have happened. Reconnect to continue."})
}

// closedSince returns why sessions in the branch's past must end; nil if they may continue, or if no node responds.
func (b *Branch) closedSince(ctx context.Context, p *Proxy) error {
	switch now, err := p.Branch(ctx, b.Name); {
	case err != nil:
		return nil
	case now == nil || now.Password != b.Password:
		return fmt.Errorf("branch %q was removed", b.Name)
	default:
		return now.Closed
	}
}

// serveBranchAt relays a session to a clone of the branch's past.
func (p *Proxy) serveBranchAt(ctx context.Context, s *session, want wanted, b *Branch) error {
	if b.Closed != nil {
		return s.refuse(b.Closed)
	}
	src, done, err := p.borrow(b.Name)
	if err != nil {
		return s.refuse(err)
	}
	defer done()
	m, release, err := src.fixed.find(fmt.Sprint(b.Number, " ", want.user), want.target, want.zone, src.Kept, func() (Moment, error) { return src.Resolve(ctx, want.target, want.zone) })
	defer release()
	own := m.Branch == b.Number || slices.Contains(b.EarlierNumbers, m.Branch)
	if err == nil && (!own || b.Opened == 0 || m.LSN < b.Opened) {
		err = &TargetError{fmt.Errorf("the target is before branch %q was opened", b.Name), "The history of a branch starts with its first connection, after any --init script."}
	}
	v := &visit{session: s, source: src, want: want, branch: b}
	if err == nil {
		v.today, err = src.today(ctx, 0, time.Now())
	}
	if err == nil {
		err = b.authorizeAt(ctx, v, m)
	}
	if err == nil {
		if v.role, _ = v.today.Role(want.user); !v.role.CanLogin {
			err = &refusal{code: codeAuthorization, message: fmt.Sprintf("role %q does not exist, or is not permitted to log in", want.user)}
		}
	}
	if err == nil {
		err = src.admitAt(ctx, v, m)
	}
	if err != nil {
		return s.refuse(err)
	}
	return src.relay(ctx, v)
}
