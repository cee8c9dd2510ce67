package stream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// Causes of connection failures. Each is the Kind of a *ConnectError; test for them with errors.Is.
var (
	ErrConninfo     = errors.New("invalid connection string")
	ErrUnreachable  = errors.New("server unreachable")
	ErrPassword     = errors.New("password refused")
	ErrCertificate  = errors.New("client certificate missing or not accepted")
	ErrNoHBA        = errors.New("no pg_hba.conf entry")
	ErrRole         = errors.New("role is not permitted to log in")
	ErrNoPrivilege  = errors.New("role lacks REPLICATION")
	ErrTooMany      = errors.New("no free connection")
	ErrStarting     = errors.New("server is starting or stopping")
	ErrNoDatabase   = errors.New("database does not exist")
	ErrPooler       = errors.New("not a PostgreSQL server but a pooler or proxy")
	ErrUnsupported  = errors.New("server not supported")
	ErrConnectOther = errors.New("connection failed")
)

// errNoConnect is the ErrNoPrivilege of an SQL connection.
var errNoConnect error = noConnectError{}

type noConnectError struct{}

func (noConnectError) Error() string { return "role lacks CONNECT" }
func (noConnectError) Unwrap() error { return ErrNoPrivilege }

// LoginRefusals are the causes that may be due to a missing role or a missing line in pg_hba.conf. A server that asks for
// passwords does not tell a missing role from a wrong password.
var LoginRefusals = []error{ErrRole, ErrPassword, ErrNoHBA, ErrNoPrivilege}

// LoginRefused reports whether the server has refused a connection for one of the LoginRefusals.
func LoginRefused(err error) bool {
	return slices.ContainsFunc(LoginRefusals, func(kind error) bool {
		return errors.Is(err, kind) && (kind != ErrNoPrivilege || !errors.Is(err, errNoConnect))
	})
}

// ErrLost indicates that an established connection was lost.
var ErrLost = errors.New("connection lost")

// Passing reports whether an error is transient: the connection was lost, the server is starting or stopping, or it
// still holds resources of the previous connection. Other errors need intervention.
func Passing(err error) bool {
	for _, p := range []error{ErrLost, ErrUnreachable, ErrStarting, ErrShutdown, ErrSilent, ErrSlotActive, ErrStandbyBehind,
		ErrBackupTimeline, context.DeadlineExceeded, context.Canceled} {
		if errors.Is(err, p) {
			return true
		}
	}
	code := sqlState(err)
	return strings.HasPrefix(code, "57") || (strings.HasPrefix(code, "08") && code != codeProtocolViolation) // operator intervention, connection exception
}

// ConnectError describes a failed connection attempt and its remedy.
type ConnectError struct {
	Kind  error  // one of the Err… above
	Where string // server and role
	Err   error
	Hint  string // what to do; may be empty
}

// Error names the server, the cause and the next step.
func (e *ConnectError) Error() string {
	s := fmt.Sprintf("connect to %s: %v: %v", e.Where, e.Kind, e.Err)
	if errors.Is(e.Kind, ErrConninfo) { // no server was dialed
		s = fmt.Sprintf("%v: %v", e.Kind, e.Err)
	}
	if e.Hint != "" {
		s += "; " + e.Hint
	}
	return s
}

// Unwrap returns the kind and the cause.
func (e *ConnectError) Unwrap() []error { return []error{e.Kind, e.Err} }

// SQLSTATE codes that are told apart.
const (
	codeProtocolViolation   = "08P01"
	codeSyntax              = "42601"
	codeInvalidAuth         = "28000"
	codeInvalidPassword     = "28P01"
	codeNoDatabase          = "3D000"
	codeInsufficient        = "42501"
	codeTooManyConnections  = "53300"
	codeCannotConnectNow    = "57P03"
	codeAdminShutdown       = "57P01"
	codeCrashShutdown       = "57P02"
	codeUndefinedObject     = "42704"
	codeDuplicateObject     = "42710"
	codeObjectInUse         = "55006"
	codeNotInState          = "55000"
	codeUndefinedFile       = "58P01"
	codeFeatureNotSupported = "0A000"
)

// sqlState is the SQLSTATE of a server's error, empty for others.
func sqlState(err error) string {
	if pe, ok := errors.AsType[*pgconn.PgError](err); ok {
		return pe.Code
	}
	return ""
}

// serverError prints a server's error with the detail and hint that its Error method leaves out.
func serverError(err error) error {
	var pe *pgconn.PgError
	if !errors.As(err, &pe) || pe.Detail == "" && pe.Hint == "" {
		return err
	}
	var more []string
	for _, s := range []string{pe.Detail, pe.Hint} {
		if s != "" {
			more = append(more, strings.TrimSuffix(s, "."))
		}
	}
	return fmt.Errorf("%w: %s", err, strings.Join(more, "; "))
}

// passwordHint advises on a password that the server has refused.
func passwordHint(password string) string {
	switch {
	case password == "":
		return `no password was found: use "everpage attach --password-file", or give each node PGPASSWORD or a .pgpass without a byte order mark`
	case strings.TrimSpace(password) != password:
		return "the password begins or ends with white space, which counts as a part of it"
	}
	return `correct it in the connection string, in --password-file, or in the PGPASSWORD or .pgpass of the nodes`
}

// explainConnect finds out why a connection failed. Texts may be in any language, so it goes by SQLSTATE and by the name of the
// server's function that raised the error.
func explainConnect(ctx context.Context, cfg *pgconn.Config, mode Mode, err error) error {
	e := &ConnectError{Kind: ErrConnectOther, Where: describe(cfg), Err: err}
	if ctx.Err() != nil {
		e.Err = context.Cause(ctx)
		return e
	}
	if connect, ok := errors.AsType[*pgconn.ConnectError](err); ok {
		e.Err = connect.Unwrap() // without the database's name, which may be the rest of a password with an unescaped "/"
		e.Err = distinctLines{e.Err}
	}
	if refusal := certificateRefusal(err); refusal != nil {
		e.Kind, e.Err = ErrCertificate, refusal
		e.Hint = "set sslcert and sslkey in the connection string to a certificate that the server trusts; " +
			"the files must be on every node, readable by its account"
		return e
	}
	var pe *pgconn.PgError
	if !errors.As(err, &pe) {
		var ne net.Error
		var oe *net.OpError
		if errors.As(err, &oe) || errors.As(err, &ne) || pgconn.Timeout(err) {
			e.Kind, e.Hint = ErrUnreachable, "check the host and port, that the server is running, and its listen_addresses"
		}
		return e
	}
	e.Err = serverError(pe)
	switch pe.Code {
	case codeInvalidPassword:
		e.Kind, e.Hint = ErrPassword, passwordHint(cfg.Password)
	case codeInvalidAuth:
		switch pe.Routine {
		case "ClientAuthentication":
			e.Kind = ErrNoHBA
			e.Hint = hbaHint(cfg.User, cfg.Database, refusedClient(pe.Message))
		case "auth_failed":
			e.Kind, e.Hint = ErrPassword, "see the server's log for the authentication method that failed"
		default:
			e.Kind, e.Hint = ErrRole, fmt.Sprintf("create it: CREATE ROLE %s REPLICATION LOGIN PASSWORD '…'", quoteIdent(cfg.User))
		}
	case codeInsufficient:
		e.Kind, e.Hint = ErrNoPrivilege, fmt.Sprintf("grant it: ALTER ROLE %s REPLICATION", quoteIdent(cfg.User))
		if mode == SQL {
			e.Hint = fmt.Sprintf("grant it: GRANT CONNECT ON DATABASE %s TO %s", quoteIdent(cmp.Or(cfg.Database, cfg.User)), quoteIdent(cfg.User))
			e.Kind = errNoConnect
		}
	case codeTooManyConnections:
		e.Kind, e.Hint = ErrTooMany, "increase max_wal_senders (replication) or max_connections, or close idle connections"
	case codeCannotConnectNow, codeAdminShutdown, codeCrashShutdown:
		e.Kind, e.Hint = ErrStarting, "try again when it accepts connections"
	case codeNoDatabase:
		e.Kind, e.Hint = ErrNoDatabase, "specify an existing database as dbname in the connection string"
	case codeProtocolViolation, codeFeatureNotSupported:
		e.Kind, e.Hint = ErrPooler, "connect directly to PostgreSQL: poolers such as pgbouncer do not support replication connections"
	}
	return e
}

// distinctLines prints each line of an error once. The driver reports a server twice if it tries with and without TLS.
type distinctLines struct{ error }

func (e distinctLines) Unwrap() error { return e.error }

func (e distinctLines) Error() string {
	var lines []string
	for line := range strings.SplitSeq(e.error.Error(), "\n") {
		line = strings.Replace(line, "ValidateConnect failed: ", "", 1)
		if !slices.Contains(lines, line) {
			lines = append(lines, line)
		}
	}
	return strings.Join(lines, "; ")
}

// certificateRefusal finds, among all attempts of a connection, one that failed for its client certificate.
func certificateRefusal(err error) error {
	switch e := err.(type) {
	case *pgconn.PgError:
		// The routine's other messages name pg_hba.conf, in every language.
		if e.Code == codeInvalidAuth && e.Routine == "ClientAuthentication" && !strings.Contains(e.Message, "pg_hba") {
			return serverError(e)
		}
	case *net.OpError:
		if e.Op == "remote error" && strings.Contains(e.Error(), "certificate") { // a TLS alert
			return e
		}
	case interface{ Unwrap() error }:
		return certificateRefusal(e.Unwrap())
	case interface{ Unwrap() []error }:
		for _, attempt := range e.Unwrap() {
			if refusal := certificateRefusal(attempt); refusal != nil {
				return refusal
			}
		}
	}
	return nil
}

// quoteIdent quotes an SQL identifier.
func quoteIdent(s string) string { return pgx.Identifier{s}.Sanitize() }

// quoteLiteral quotes an SQL or replication command string. Backslashes are plain, as standard_conforming_strings and the replication grammar have it.
func quoteLiteral(s string) string { return "'" + strings.ReplaceAll(s, "'", "''") + "'" }

// quoteLiterals returns a comma-separated list of quoted strings.
func quoteLiterals(list []string) string {
	quoted := make([]string, len(list))
	for i, s := range list {
		quoted[i] = quoteLiteral(s)
	}
	return strings.Join(quoted, ", ")
}
