package sqlproxy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/xdg-go/scram"

	"everpage/cmd/internal/endpoint/rights"
	"everpage/cmd/internal/hba"
	"everpage/wal/pg"
)

// Branch is a branch, as a session finds it before its login.
type Branch struct {
	Name, Login, Password, Database string
	Restricted                      bool   // only Login may connect, and only to Database
	Account                         string // under which its sessions and clones count towards the limits
	Expired                         bool
	Number                          uint32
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
}

// ErrTooMany marks an error that a client should get as too_many_connections.
var ErrTooMany = errors.New("too many connections")

// findBranch finds the branch of a session, and takes it off the name of the database; nil if it names none. As with
// sources, a database of the implied source comes first.
func (p *Proxy) findBranch(ctx context.Context, sources []string, w *wanted) (*Branch, error) {
	prefix, rest, slash := strings.Cut(w.path, "/")
	if !slash { // node-postgres does not decode the slash of a branch's URI
		prefix, rest, slash = strings.Cut(w.path, "%2F")
	}
	name := w.source
	if name == "" && slash {
		name = prefix
	}
	implied := Implied(sources)
	if name == "" || name == implied || slices.Contains(sources, name) {
		return nil, nil
	}
	if w.source == "" && implied != "" {
		if src, err := p.source(implied); err == nil {
			if has, _ := src.hasDatabase(ctx, w.database, time.Now()); has {
				return nil, nil
			}
		}
	}
	b, err := p.Branch(ctx, name)
	if b != nil && w.source == "" {
		w.database = truncated(cmp.Or(rest, b.Database))
	}
	if b != nil && w.database+"@"+w.target == b.Database { // its own database is not taken for a target
		w.database, w.target = b.Database, ""
	}
	return b, err
}

// logIn checks the branch's password. The roles' own passwords play no part.
func (b *Branch) logIn(ctx context.Context, p *Proxy, s *session, want wanted) error {
	if b.Rules != nil {
		line, err := b.Rules.Match(ctx, hba.Client{
			Address: addressOf(s.conn), TLS: s.encrypted, Database: want.database, Role: want.user, MemberOf: func(group string) bool { return group == want.user },
		})
		if err = cmp.Or(err, line.ByPassword()); err != nil {
			return err
		}
	}
	client, err := scram.SHA256.NewClient(want.user, b.Password, "")
	if err != nil {
		return err
	}
	credentials, err := client.GetStoredCredentialsWithError(p.mock(b.Name, want.user).KeyFactors)
	if err != nil {
		return err
	}
	switch err = s.scram(credentials); {
	case errors.Is(err, errPassword), err == nil && b.Restricted && want.user != b.Login:
		return fmt.Errorf("%w for user %q", errPassword, want.user)
	case err != nil:
		return err
	case want.replication:
		return &refusal{codeNotSupported, "a branch takes no replication connections", `To copy a branch, run "everpage restore".`}
	case b.Restricted && want.database != b.Database:
		return &refusal{code: codePrivilege, message: fmt.Sprintf("permission denied for database %q: branch %q admits only to %q", want.database, b.Name, b.Database)}
	}
	return nil
}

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
			l, greeting, err = dial(ctx, server.Socket, parameters)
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

// serveBranchAt relays a session to a clone of the branch's past.
func (p *Proxy) serveBranchAt(ctx context.Context, s *session, want wanted, b *Branch) error {
	if b.Expired {
		return s.refuse(fmt.Errorf("branch %q has expired", b.Name))
	}
	src, done, err := p.borrow(b.Name)
	if err != nil {
		return s.refuse(err)
	}
	defer done()
	m, release, err := src.fixed.find(fmt.Sprint(b.Number, " ", want.user), want.target, want.zone, src.Kept, func() (Moment, error) { return src.Resolve(ctx, want.target, want.zone) })
	defer release()
	if err == nil && (m.Branch != b.Number || b.Opened == 0 || m.LSN < b.Opened) {
		err = &TargetError{fmt.Errorf("the target is before branch %q was opened", b.Name), "The history of a branch starts with its first connection, after any --init script."}
	}
	v := &visit{session: s, source: src, want: want, branch: b}
	if err == nil {
		v.today, err = src.today(ctx, 0, time.Now())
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
