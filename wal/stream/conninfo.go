package stream

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/jackc/pgx/v5/pgconn"
)

// connectTimeout bounds a connection attempt to one host whose conninfo doesn't say connect_timeout.
const connectTimeout = 15 * time.Second

// Mode is the kind of a connection.
type Mode uint8

const (
	// SQL is an ordinary connection to the database that the conninfo names.
	SQL Mode = iota
	// Replication is a connection to a walsender: replication commands and SHOW, no SQL, no database.
	Replication
)

// libpqIgnored are libpq's own keywords that mean nothing here, or that we do in our own way. The driver would send them to the server as settings.
var libpqIgnored = []string{"replication", "fallback_application_name", "keepalives", "keepalives_idle", "keepalives_interval", "keepalives_count",
	"tcp_user_timeout", "gsslib", "gssdelegation", "sslcompression", "load_balance_hosts", "hostaddr"}

// libpqRefused are libpq's keywords that narrow what the client may trust. To leave them out silently would widen it.
var libpqRefused = []string{"requirepeer", "requiressl", "sslcrl", "sslcrldir", "ssl_min_protocol_version", "ssl_max_protocol_version", "scram_client_key", "scram_server_key",
	"oauth_issuer", "oauth_client_id", "oauth_client_secret", "oauth_scope", "sslkeylogfile"}

// parseConninfo reads a libpq URI or keyword string with libpq's defaults: PG* variables, service files, .pgpass.
func parseConninfo(conninfo string, mode Mode, applicationName string) (*pgconn.Config, error) {
	settings, err := parseSettings(conninfo)
	if err != nil {
		return nil, malformedConninfo(err)
	}
	cfg, err := settings.driverConfig()
	if err != nil {
		return nil, err
	}
	if mode == Replication {
		// A walsender has no database, and .pgpass names it "replication", as libpq's walreceiver does (libpqrcv_connect).
		if named, err := pgconn.ParseConfig(settings.with("dbname", "replication")); err == nil && named.Password != "" {
			cfg.Password = named.Password
		}
	}
	delete(cfg.RuntimeParams, "application_name")
	// The server converts nothing: names and paths are bytes, which a conversion changes or refuses.
	cfg.RuntimeParams["client_encoding"] = "SQL_ASCII"
	if cfg.ConnectTimeout == 0 || (settings["connect_timeout"] == "" && cfg.ConnectTimeout > connectTimeout) {
		cfg.ConnectTimeout = connectTimeout
	}
	if applicationName != "" {
		cfg.RuntimeParams["application_name"] = applicationName
	}
	if mode == Replication {
		cfg.RuntimeParams["replication"] = "true"
		if err := choosePrimary(cfg); err != nil {
			return nil, err
		}
	}
	return cfg, nil
}

// ClientConfig parses a connection string for a session of the user's own, with libpq's defaults. It accepts the same
// strings as a node does.
func ClientConfig(conninfo string) (*pgconn.Config, error) {
	settings, err := parseInput(conninfo)
	if err != nil {
		return nil, err
	}
	if err := settings.checkPasswordPlacement(); err != nil {
		return nil, err
	}
	return settings.driverConfig()
}

// driverConfig is config, and also handles the keywords that the driver does not know.
func (s connSettings) driverConfig() (*pgconn.Config, error) {
	cfg, err := s.config()
	if err != nil {
		return nil, err
	}
	if addr := cfg.RuntimeParams["hostaddr"]; addr != "" && strings.HasPrefix(cfg.Host, "/") {
		// hostaddr alone: without a host the driver would take the socket, and no TLS with it.
		s["host"] = addr
		if cfg, err = s.config(); err != nil {
			return nil, err
		}
	}
	for _, k := range libpqRefused {
		if cfg.RuntimeParams[k] != "" {
			return nil, &ConnectError{
				Kind: ErrConninfo, Where: "conninfo", Err: fmt.Errorf("parameter %q is not supported", k),
				Hint: "omit it if the connection is safe without it",
			}
		}
	}
	if cfg.RuntimeParams["gssencmode"] == "require" {
		return nil, &ConnectError{
			Kind: ErrConninfo, Where: "conninfo", Err: errors.New("gssencmode=require is not supported"),
			Hint: "use TLS (sslmode=verify-full) instead",
		}
	}
	if err := useHostAddr(cfg); err != nil {
		return nil, err
	}
	for _, k := range slices.Concat(libpqRefused, libpqIgnored, prismaKeywords, []string{"gssencmode"}) {
		delete(cfg.RuntimeParams, k)
	}
	return cfg, nil
}

// config applies libpq's defaults to the settings. The driver quotes the connection string in its errors and hides
// only some passwords there, so the quotation is removed.
func (s connSettings) config() (*pgconn.Config, error) {
	cfg, err := pgconn.ParseConfig(s.conninfo())
	if err == nil {
		return cfg, nil
	}
	if err := s.checkPasswordPlacement(); err != nil {
		return nil, err
	}
	if parse, ok := errors.AsType[*pgconn.ParseConfigError](err); ok {
		parse.ConnString = ""
	}
	return nil, malformedConninfo(errors.New(strings.TrimPrefix(err.Error(), "cannot parse ``: ")))
}

func malformedConninfo(err error) error {
	return &ConnectError{Kind: ErrConninfo, Where: "conninfo", Err: err, Hint: "use a libpq URI or keywords, such as postgres://user@host/db or 'host=… user=…'"}
}

// choosePrimary makes target_session_attrs work with a walsender, which takes no SQL: the server reports in_hot_standby by itself.
func choosePrimary(cfg *pgconn.Config) error {
	if cfg.ValidateConnect == nil {
		return nil
	}
	same := func(f pgconn.ValidateConnectFunc) bool {
		return reflect.ValueOf(f).Pointer() == reflect.ValueOf(cfg.ValidateConnect).Pointer()
	}
	if same(pgconn.ValidateConnectTargetSessionAttrsReadOnly) || same(pgconn.ValidateConnectTargetSessionAttrsStandby) || same(pgconn.ValidateConnectTargetSessionAttrsPreferStandby) {
		return &ConnectError{Kind: ErrConninfo, Where: "conninfo", Err: errors.New("target_session_attrs selects a standby"), Hint: "use read-write or primary, or omit it and attach one standby with --from-standby"}
	}
	cfg.ValidateConnect = func(_ context.Context, c *pgconn.PgConn) error {
		if c.ParameterStatus("in_hot_standby") != "off" {
			return ErrStandby
		}
		return nil
	}
	return nil
}

// useHostAddr connects to hostaddr where the conninfo has it; host still names the server for TLS and .pgpass.
func useHostAddr(cfg *pgconn.Config) error {
	addr := cfg.RuntimeParams["hostaddr"]
	if addr == "" {
		return nil
	}
	if strings.Contains(addr, ",") {
		return &ConnectError{Kind: ErrConninfo, Where: "conninfo", Err: errors.New("a list in hostaddr is not supported"), Hint: "list the servers in host"}
	}
	cfg.LookupFunc = func(context.Context, string) ([]string, error) { return []string{addr}, nil }
	return nil
}

// describe names the server and role of a configuration for messages, without the password.
func describe(cfg *pgconn.Config) string {
	where := fmt.Sprintf("%s port %d", cfg.Host, cfg.Port)
	for _, f := range cfg.Fallbacks {
		if s := fmt.Sprintf("%s port %d", f.Host, f.Port); !strings.Contains(where, s) {
			where += ", " + s
		}
	}
	return where + " as " + cfg.User
}

// ASCIIConninfo returns the same conninfo in a form that JSON and protobuf preserve. One that is not valid UTF-8, as
// with the name of a LATIN1 role, becomes a URI with those bytes as %NN. A malformed one stays malformed, for the node
// to report.
func ASCIIConninfo(conninfo string) string {
	if utf8.ValidString(conninfo) {
		return conninfo
	}
	settings, err := parseSettings(conninfo)
	if err != nil {
		return strings.ToValidUTF8(conninfo, "_")
	}
	return settings.conninfo()
}

// filesOf are the keywords that have the client read files, or become somebody by a socket.
var filesOf = []string{"service", "servicefile", "passfile", "sslcert", "sslkey", "sslrootcert", "sslcrl", "sslcrldir", "krbsrvname"}

// LocalConninfo returns the connection string for a role on the Unix socket in a directory.
func LocalConninfo(dir, port, role string) string {
	quote := strings.NewReplacer(`\`, `\\`, `'`, `\'`).Replace
	return fmt.Sprintf("host='%s' port='%s' user='%s' dbname=%s", quote(dir), quote(port), quote(role), MaintenanceDatabase)
}

// FromElsewhere sanitizes a conninfo received from another machine. It must not refer to local files, and the local
// password and .pgpass are disabled for it. Otherwise a remote caller could have them sent to any server.
func FromElsewhere(conninfo string) (string, error) {
	refuse := func(err error) (string, error) {
		return "", &ConnectError{Kind: ErrConninfo, Where: "conninfo", Err: err, Hint: `run "everpage attach" on the node's own machine`}
	}
	settings, err := parseSettings(conninfo)
	if err != nil {
		return "", malformedConninfo(err)
	}
	for _, k := range filesOf {
		if v := settings[k]; v != "" && !(k == "sslrootcert" && v == "system") {
			return refuse(fmt.Errorf("%s refers to the node's machine, but the request came from another machine", k))
		}
	}
	for host := range strings.SplitSeq(settings["host"]+","+settings["hostaddr"], ",") {
		if strings.HasPrefix(host, "/") || strings.HasPrefix(host, "@") {
			return refuse(errors.New("the host is a Unix-domain socket on the node's machine, but the request came from another machine"))
		}
	}
	settings["passfile"] = "/dev/null"
	return settings.with("password", settings["password"]), nil // an empty one overrides PGPASSWORD
}
