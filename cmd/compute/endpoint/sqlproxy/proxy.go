// Package sqlproxy lets ordinary PostgreSQL clients query any point in history. It handles a session's startup messages,
// which name a source, a database and a target, and then relays the connection to a server as of that target.
package sqlproxy

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"everpage/cmd/compute/endpoint/rights"
	"everpage/cmd/internal/hba"
	"everpage/cmd/internal/hint"
	"everpage/wal/pg"
)

// Moment is a target that was found in history.
type Moment struct {
	Branch uint32 // the number of its lineage
	LSN    pg.LSN
	Last   time.Time // of the last commit before it; zero if that is not known
	Note   string    // how the target was understood
	Latest bool      // the target is "now" or "latest", and no restore point has that name
}

// TargetError is a mistake in what a client asked for. Its hint tells how it is done right.
type TargetError struct {
	Err  error
	Hint string
}

func (e *TargetError) Error() string { return e.Err.Error() }
func (e *TargetError) Unwrap() error { return e.Err }

// Config configures Serve.
type Config struct {
	Backend
	// TLS must choose the certificate by GetCertificate, or channel binding is not offered.
	TLS *tls.Config
	// RequireTLS refuses sessions in clear text. Cancel requests are exempt, since most clients cannot encrypt them.
	RequireTLS bool
	Log        *slog.Logger
}

// Backend provides the sources and branches of a cluster.
type Backend interface {
	// Sources lists the names of the sources that clients may use. It is called for each login.
	Sources(ctx context.Context) ([]string, error)
	// Source connects to a source or a branch. It is called until it has succeeded once, and must not wait.
	Source(name string) (Source, error)
	// Branch finds a branch, and returns nil if there is none. It is called for each login that may name one.
	Branch(ctx context.Context, name string) (*Branch, error)
}

// Source is the history of one primary or branch.
type Source interface {
	// Now is the newest moment. Its roles and privileges bound those of every other moment. The error wraps ErrNoData
	// if there is none yet.
	Now(ctx context.Context) (Moment, error)
	// Rights reads the roles as of a moment and, unless database is zero, the privileges in that database.
	Rights(ctx context.Context, m Moment, database pg.Oid) (*rights.State, error)
	// HBA returns the rules of pg_hba.conf as of a moment; for the zero one, those of today. Nil rules admit everybody.
	HBA(ctx context.Context, m Moment) (*hba.Rules, error)
	// Resolve finds a moment by its text. zone is the client's time zone; empty: it didn't say.
	Resolve(ctx context.Context, target, zone string) (Moment, error)
	// Open returns a server as of a moment, which trusts whoever reaches its socket.
	Open(ctx context.Context, d Demand) (*Server, error)
	// Kept tells whether there still is a server as of a moment.
	Kept(m Moment) bool
	// Backup describes the data directory as of a moment; the zero one: that of a new standby.
	Backup(ctx context.Context, m Moment) (*Backup, error)
	// WAL is that of the primary, as it goes on.
	WAL
	// Close is called for a branch that has not been used for a while.
	Close()
}

// Demand describes the server that a session needs.
type Demand struct {
	Moment
	Role, Database string
	Account        string // see Branch.Account; empty for a source
	Untrusted      bool   // the moment is of a developer's branch
	// Restrict is SQL that a superuser must have run in the database before any session begins. It may be empty.
	Restrict string
}

// Server is one as of a moment.
type Server struct {
	Socket     string
	WasWritten string   // a query that tells t once somebody has written to it
	Retire     func()   // has Open return another one from now on
	Lost       func()   // has Open see to it that it runs
	Release    func()   // says that the session no longer uses it; later calls do nothing
	Keep       string   // how it is told to stay
	Notes      []string // on what it lacks
}

// Proxy serves clients until its context ends.
type Proxy struct {
	Config
	names     latest[[]string]
	sources   sources
	cancels   cancels
	strangers strangers
	sessions  sessionCounts
	running   sync.WaitGroup
	salt      [32]byte // for roles that don't exist
	// prefetch is set by a login with the right password, and allows one reading of its source's rules before authentication.
	prefetch atomic.Pointer[source]
}

var errClearText = &refusal{codeAuthorization, "this endpoint requires TLS",
	`Set sslmode. For a branch, "everpage branch url NAME --verify-with libpq" prints a connection string that does.`}

// startupWait is how long a client may take to log in, as authentication_timeout.
const startupWait = 60 * time.Second

// Serve accepts clients until ctx ends, and waits for them to be gone.
func Serve(ctx context.Context, l net.Listener, c Config) error {
	p := &Proxy{Config: c}
	_, _ = rand.Read(p.salt[:]) // it never fails
	defer p.running.Wait()
	defer context.AfterFunc(ctx, func() { l.Close() })()
	for {
		conn, err := l.Accept()
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			if timeout, ok := errors.AsType[net.Error](err); ok && timeout.Timeout() {
				continue
			}
			return err
		}
		p.strangers.add(conn)
		p.running.Go(func() {
			defer p.strangers.remove(conn)
			defer conn.Close()
			defer context.AfterFunc(ctx, func() { conn.Close() })()
			if err := p.serve(ctx, conn); err != nil && ctx.Err() == nil {
				p.Log.Info("session rejected or terminated", "client", conn.RemoteAddr(), "error", err)
			}
		})
	}
}

func (p *Proxy) serve(ctx context.Context, conn net.Conn) error {
	connected := time.Now()
	if err := conn.SetDeadline(connected.Add(startupWait)); err != nil {
		return err
	}
	if src := p.prefetch.Swap(nil); src != nil { // read the rules during the TLS handshake and authentication
		p.running.Go(func() { _, _ = src.rules(ctx, connected) })
	}
	s, err := p.begin(ctx, conn)
	if s == nil || err != nil {
		return err
	}
	if p.RequireTLS && !s.encrypted {
		return s.refuse(errClearText)
	}
	want, err := parseWanted(s.parameters)
	if err != nil {
		return s.refuse(err)
	}
	names, err := p.names.get(connected, func([]string) ([]string, error) { return p.Sources(ctx) })
	if err != nil {
		return s.refuse(err)
	}
	if b, err := p.findBranch(ctx, names, &want); err != nil {
		return s.refuse(err)
	} else if b != nil {
		return p.serveBranch(ctx, s, want, b, func() error {
			p.strangers.remove(conn)
			return conn.SetDeadline(time.Time{})
		})
	}
	src, err := p.choose(ctx, names, &want)
	if unknown, ok := errors.AsType[*unknownSource](err); ok { // it looks like a wrong password; only the log tells the cause
		return fmt.Errorf("%w (%w)", s.refuse(p.authenticate(s, unknown.name, want.user, rights.Role{}, true)), err)
	}
	if err != nil {
		return s.refuse(err)
	}
	if len(names) > 1 || src.name != defaultSource {
		s.named = src.name
	}
	// Who it is comes first: a stranger learns nothing, and starts nothing.
	v, err := src.logIn(ctx, s, want, connected)
	if err != nil {
		return s.refuse(err)
	}
	p.strangers.remove(conn)
	leave, err := p.sessions.enter(src.name, v.role)
	if err != nil {
		return s.refuse(err)
	}
	defer leave()
	if err := conn.SetDeadline(time.Time{}); err != nil { // a server may have to start
		return err
	}
	switch {
	case want.prefixed && want.replication: // a standby would not send the name, and stream the WAL of another source
		return s.refuse(&TargetError{errors.New("a replication connection cannot name its source in the database name"), sourceHint(src.name)})
	case want.target == "" && want.replication:
		return src.replicate(ctx, s, Moment{})
	case want.target == "":
		return s.refuse(noTarget(want))
	}
	m, release, err := src.fixed.find(want.user, want.target, want.zone, src.Kept, func() (Moment, error) { return src.Resolve(ctx, want.target, want.zone) })
	defer release()
	if err == nil && want.prefixed {
		err = src.checkUnambiguous(ctx, names, want, m)
	}
	if err == nil {
		err = src.admitAt(ctx, v, m)
	}
	if err != nil {
		return s.refuse(err)
	}
	if want.replication {
		return src.replicate(ctx, s, m)
	}
	disconnect, err := p.sessions.connect(v)
	if err != nil {
		return s.refuse(err)
	}
	defer disconnect()
	return src.relay(ctx, v)
}

// refuse ends a session with an error as PostgreSQL sends them.
func (s *session) refuse(err error) error {
	e := &pgproto3.ErrorResponse{Severity: "FATAL", SeverityUnlocalized: "FATAL", Code: codeOf(err), Message: err.Error()}
	if target, ok := errors.AsType[*TargetError](err); ok {
		e.Hint = target.Hint
	}
	if r, ok := errors.AsType[*refusal](err); ok {
		e.Hint = r.hint
	}
	if r, ok := errors.AsType[*hba.Refusal](err); ok && r.Undecided {
		e.Hint = hbaHint
	}
	e.Message, e.Hint = hint.For(s.named, e.Message), hint.For(s.named, e.Hint)
	s.to.Send(e)
	return errors.Join(err, s.to.Flush())
}

// refusal is an error with an SQLSTATE.
type refusal struct{ code, message, hint string }

func (r *refusal) Error() string { return r.message }

// The codes of PostgreSQL's errors (errcodes.txt).
const (
	codeTarget        = "22023" // invalid_parameter_value
	codeAuthorization = "28000" // invalid_authorization_specification
	codePassword      = "28P01" // invalid_password
	codeNoDatabase    = "3D000" // invalid_catalog_name
	codeProtocol      = "08P01" // protocol_violation
	codeTooMany       = "53300" // too_many_connections
	codeClosed        = "55000" // object_not_in_prerequisite_state
	codeNoServer      = "57P03" // cannot_connect_now
	codeShutdown      = "57P01" // admin_shutdown
	codeElsewhere     = "08004" // sqlserver_rejected_establishment_of_sqlconnection
	codeNotSupported  = "0A000" // feature_not_supported
	codePrivilege     = "42501" // insufficient_privilege
)

func codeOf(err error) string {
	if r, ok := errors.AsType[*refusal](err); ok {
		return r.code
	}
	if _, ok := errors.AsType[*hba.Refusal](err); ok {
		return codeAuthorization
	}
	if _, ok := errors.AsType[*TargetError](err); ok {
		return codeTarget
	}
	if errors.Is(err, errPassword) {
		return codePassword
	}
	return codeNoServer
}
