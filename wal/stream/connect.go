package stream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgconn"

	"everpage/wal/pg"
)

// Conn is a connection to a server. It is not safe for concurrent use.
type Conn struct {
	pgc      *pgconn.PgConn
	via      Connector // made it
	conninfo string    // for a second connection to its server
	where    string
	address  string
	user     string
	database string // of an SQL connection
	mode     Mode
	major    pg.Major
}

// Connect opens a connection for SQL or replication. The application name is what pg_stat_replication shows and
// synchronous_standby_names matches: a node's name when it streams WAL, and something else while it takes a base
// backup, so that no commit waits for a backup. Errors are a *ConnectError.
func (via Connector) Connect(ctx context.Context, conninfo string, mode Mode, applicationName string) (*Conn, error) {
	return via.ConnectOne(ctx, conninfo, mode, applicationName, ServerIdentity{})
}

func (via Connector) connect(ctx context.Context, cfg *pgconn.Config, mode Mode) (*Conn, error) {
	cfg.DialFunc = via.dialFunc()
	addressOf := traceAddress(cfg)
	startup := *cfg
	if mode == Replication {
		startup.Database = "replication"
	}
	if via.Filter != nil {
		deferSilent(&startup, via.Filter)
	}
	pgc, err := ConnectConfig(ctx, &startup)
	if err != nil {
		return nil, explainConnect(ctx, cfg, mode, err)
	}
	c := &Conn{pgc: pgc, via: via, where: describe(cfg), address: addressOf(pgc.Conn().RemoteAddr()), user: cfg.User, mode: mode}
	c.database = cmp.Or(cfg.Database, cfg.User)
	if c.major, err = parseMajor(pgc.ParameterStatus("server_version")); err != nil {
		c.Close()
		return nil, &ConnectError{Kind: ErrUnsupported, Where: c.where, Err: err, Hint: fmt.Sprintf("use PostgreSQL %s", pg.MajorRange())}
	}
	return c, nil
}

// ConnectConfig is pgconn.ConnectConfig. It dials as cfg says, so a node must use a Connector instead.
func ConnectConfig(ctx context.Context, cfg *pgconn.Config) (*pgconn.PgConn, error) {
	return pgconn.ConnectConfig(ctx, cfg)
}

// ServerIdentity selects among the hosts of a conninfo. A server must have this system identifier, and a timeline no
// older than the one followed.
type ServerIdentity struct {
	SystemID uint64
	Timeline pg.TimelineID
	Kind     pg.ServerKind // only a primary can have several hosts
}

// check refuses a server that is not on the line.
func (l ServerIdentity) check(systemID uint64, timeline pg.TimelineID) error {
	switch {
	case systemID != l.SystemID:
		return fmt.Errorf("%w: its system identifier is %d, expected %d", ErrSystem, systemID, l.SystemID)
	case timeline < l.Timeline:
		return fmt.Errorf("%w: the server is on timeline %d, the history is on timeline %d; "+
			"the server is the old primary or a copy from before the last promotion", ErrTimeline, timeline, l.Timeline)
	}
	return nil
}

// ConnectOne is like Connect, but skips hosts that do not match l, such as a former primary that has restarted. If
// conninfo names only one host, the caller must verify its identity.
func (via Connector) ConnectOne(ctx context.Context, conninfo string, mode Mode, applicationName string, l ServerIdentity) (*Conn, error) {
	cfg, err := parseConninfo(conninfo, mode, applicationName)
	if err != nil {
		return nil, err
	}
	if l.SystemID != 0 && hosts(cfg) > 1 {
		before, addressOf := cfg.ValidateConnect, traceAddress(cfg)
		cfg.ValidateConnect = func(ctx context.Context, c *pgconn.PgConn) error {
			if before != nil {
				if err := before(ctx, c); err != nil {
					return err
				}
			}
			address := addressOf(c.Conn().RemoteAddr())
			server, err := via.validate(ctx, &Conn{pgc: c, via: via, where: address, address: address, mode: mode}, l)
			if err != nil || mode == Replication || server.Timeline == 1 { // the first timeline has no history
				return err
			}
			return via.AdmitHost(ctx, conninfo, address, l)
		}
	}
	var c *Conn
	if mode == SQL && cfg.Database == "" && cfg.User != MaintenanceDatabase {
		c, err = via.connectAnyDatabase(ctx, conninfo, cfg)
	} else {
		c, err = via.connect(ctx, cfg, mode)
	}
	if err != nil {
		return nil, err
	}
	c.conninfo = conninfo
	return c, nil
}

// hosts counts the servers that a configuration names.
func hosts(cfg *pgconn.Config) int { return len(addresses(cfg)) }

// addresses lists the servers of a configuration, which repeats those that are tried with and without TLS.
func addresses(cfg *pgconn.Config) []string {
	list := []string{net.JoinHostPort(cfg.Host, strconv.Itoa(int(cfg.Port)))}
	for _, f := range cfg.Fallbacks {
		if address := net.JoinHostPort(f.Host, strconv.Itoa(int(f.Port))); !slices.Contains(list, address) {
			list = append(list, address)
		}
	}
	return list
}

// validate rejects a host that does not match an identity, or that the Filter does not admit.
func (via Connector) validate(ctx context.Context, c *Conn, l ServerIdentity) (Server, error) {
	server, err := c.systemAndTimeline(ctx)
	if err != nil {
		return server, err
	}
	if via.Filter != nil && server.SystemID == l.SystemID { // it knows more of the reason than the identity does
		candidate := Candidate{Address: c.address, Server: server}
		if c.mode == Replication {
			history, err := TimelineHistory(ctx, c, server.Timeline)
			if err != nil {
				return server, err
			}
			candidate.History = &history
		}
		if err := via.Filter.Admit(ctx, candidate); err != nil {
			return server, err
		}
	}
	return server, l.check(server.SystemID, server.Timeline)
}

// systemAndTimeline returns a Server with only SystemID, Timeline and InRecovery. Over SQL, it fails for a standby.
func (c *Conn) systemAndTimeline(ctx context.Context) (Server, error) {
	if c.mode == Replication {
		id, err := pglogrepl.IdentifySystem(ctx, c.pgc)
		if err != nil {
			return Server{}, err
		}
		systemID, err := strconv.ParseUint(id.SystemID, 10, 64)
		return Server{SystemID: systemID, Timeline: pg.TimelineID(id.Timeline), InRecovery: c.pgc.ParameterStatus("in_hot_standby") == "on"}, err
	}
	row, err := c.row(ctx, "SELECT system_identifier, CASE WHEN pg_is_in_recovery() THEN '' ELSE pg_walfile_name(pg_current_wal_lsn()) END FROM pg_control_system()", 2)
	if err != nil {
		return Server{}, err
	}
	if len(row[1]) < 8 {
		return Server{}, ErrStandby
	}
	systemID, err := strconv.ParseUint(string(row[0]), 10, 64)
	if err != nil {
		return Server{}, err
	}
	timeline, err := strconv.ParseUint(string(row[1][:8]), 16, 32)
	return Server{SystemID: systemID, Timeline: pg.TimelineID(timeline)}, err
}

// parseMajor reads server_version: 15.18 (Debian …), 18beta1, 17devel.
func parseMajor(version string) (pg.Major, error) {
	end := strings.IndexFunc(version, func(r rune) bool { return r < '0' || r > '9' })
	if end < 0 {
		end = len(version)
	}
	n, err := strconv.ParseUint(version[:end], 10, 8)
	if err != nil || pg.Major(n) < pg.MajorFirst || pg.Major(n) > pg.MajorLast {
		return 0, fmt.Errorf("server version %q is not supported", version)
	}
	return pg.Major(n), nil
}

// Major returns the server's major version.
func (c *Conn) Major() pg.Major { return c.major }

// Where names the server and the role, for messages.
func (c *Conn) Where() string { return c.where }

// LocalAddr returns the local address of this connection, nil on a unix socket.
func (c *Conn) LocalAddr() net.Addr {
	if a, ok := c.pgc.Conn().LocalAddr().(*net.TCPAddr); ok {
		return a
	}
	return nil
}

// Close terminates the session and closes the connection. It may be called more than once.
func (c *Conn) Close() {
	if c.pgc == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	closed := c.pgc.IsClosed()
	_ = c.pgc.Close(ctx) // the connection is gone either way
	if closed {
		// A command that failed midway closes in the background, within bounds of its own.
		select {
		case <-c.pgc.CleanupDone():
		case <-ctx.Done():
		}
	}
	c.pgc = nil
}

var errClosed = errors.New("connection is closed")

// commandTimeout bounds a command whose context has no deadline. TCP keepalives do not detect a backend that is stuck.
const commandTimeout = time.Minute

func withCommandTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, bounded := ctx.Deadline(); bounded {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, commandTimeout)
}

// rows runs one command by the simple protocol and returns its last result's rows as text, NULL as nil.
func (c *Conn) rows(ctx context.Context, command string) ([][][]byte, error) {
	if c.pgc == nil {
		return nil, errClosed
	}
	ctx, cancel := withCommandTimeout(ctx)
	defer cancel()
	results, err := c.pgc.Exec(ctx, command).ReadAll()
	if err != nil {
		return nil, err
	}
	if len(results) == 0 {
		return nil, nil
	}
	return results[len(results)-1].Rows, nil
}

// Query runs SQL, and returns the rows of its last statement as text. NULL is empty.
func (c *Conn) Query(ctx context.Context, sql string) ([][]string, error) {
	rows, err := c.rows(ctx, sql)
	if err != nil {
		return nil, err
	}
	texts := make([][]string, len(rows))
	for i, row := range rows {
		for _, value := range row {
			texts[i] = append(texts[i], string(value))
		}
	}
	return texts, nil
}

// row runs a command that answers one row of at least n columns.
func (c *Conn) row(ctx context.Context, command string, n int) ([][]byte, error) {
	rows, err := c.rows(ctx, command)
	if err != nil {
		return nil, err
	}
	if len(rows) != 1 || len(rows[0]) < n {
		return nil, fmt.Errorf("%s: received %d rows, expected one with %d columns", command, len(rows), n)
	}
	return rows[0], nil
}

// show reads a setting. It works on replication connections too.
func (c *Conn) show(ctx context.Context, setting string) (string, error) {
	row, err := c.row(ctx, "SHOW "+setting, 1)
	if err != nil {
		return "", fmt.Errorf("show %s: %w", setting, err)
	}
	return string(row[0]), nil
}
