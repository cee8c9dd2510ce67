package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"log/slog"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"everpage/cluster/link"
	"everpage/cmd/node"
	"everpage/cmd/sqlproxy"
	"everpage/cmd/values"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/wal"
	"everpage/wal/pg"
)

// sqlFlags say how clients ask the past.
type sqlFlags struct {
	cloneFlags
	cert, key string
	nodeCert  string
	node      *node.Running // in this process; nil: there is none
}

func (s *sqlFlags) flags(f *pflag.FlagSet) {
	s.cloneFlags.flags(f)
	f.StringVar(&s.cert, "tls-cert", "", "PEM `file` with the certificate for clients (default: one that is made at each start)")
	f.StringVar(&s.key, "tls-key", "", "PEM `file` with its key (default that of --tls-cert)")
	f.StringVar(&s.nodeCert, "node-cert", "", "`file` with the certificate to show to nodes (default that of --tls-cert, if it has its key). A node on this machine wants none")
}

// serveFlags are the same flags for serve, where --tls-cert is the node's.
func (s *sqlFlags) serveFlags(serve *pflag.FlagSet) {
	f := pflag.NewFlagSet("sql", pflag.ContinueOnError)
	s.cloneFlags.flags(f)
	f.StringVar(&s.cert, "sql-tls-cert", "", "PEM `file` with the certificate for clients (default: the node's own)")
	f.StringVar(&s.key, "sql-tls-key", "", "PEM `file` with its key (default that of --sql-tls-cert)")
	f.VisitAll(func(flag *pflag.Flag) { flag.Usage = "with --sql: " + flag.Usage })
	serve.AddFlagSet(f)
}

// access is how nodes are reached: here --tls-cert is what clients see.
func (s *sqlFlags) access(a link.Access) (link.Access, error) {
	file := s.nodeCert
	if file == "" && s.key == "" {
		file = s.cert
	}
	if file == "" {
		return a, nil
	}
	file, err := filepath.Abs(file) // clones read it later, from another directory
	a.TLS.Certificate = file
	return a, err
}

func newSQL(g *globals) *cobra.Command {
	var s sqlFlags
	var address string
	c := &cobra.Command{
		Use:   "sql",
		Short: "Let ordinary PostgreSQL clients connect to any moment",
		Long: `Let ordinary PostgreSQL clients connect to any moment. The name of the database has the moment behind an @:

  psql "host=127.0.0.1 port=5433 user=app dbname='shop@yesterday 14:00'"
  psql postgresql://app@127.0.0.1:5433/shop@10min_ago
  psql "host=127.0.0.1 port=5433 user=app dbname=shop options='-c everpage.at=0/16B3740'"

A moment is a time, an LSN, the name of a restore point, or before-xid-4711. Blanks may be written as underscores. Times without a zone are in the client's TimeZone, or else
in the primary's.

pg_basebackup takes a data directory as of a moment, if the role may replicate:

  pg_basebackup -D /srv/copy -d "host=127.0.0.1 port=5433 user=replicator options='-c everpage.at=before-deploy'"

Clients log in with the password that their role has now, whatever the moment. The first one at a moment has a clone made, which takes about a second. Others share it until
somebody writes to it. It goes five minutes after the last client has left, or a day after if something was written.`,
		Example: `  everpage sql
  everpage sql --listen 10.0.0.5:5433 --tls-cert server.crt --tls-key server.key
  everpage sql --server 10.0.0.5:5430 --node-cert reader.pem`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if g.access, err = s.access(g.access); err != nil {
				return err
			}
			return s.serve(cmd.Context(), g, address)
		},
	}
	c.Flags().StringVar(&address, "listen", "127.0.0.1:5433", "`host:port` for clients")
	s.flags(c.Flags())
	return c
}

func (s *sqlFlags) serve(ctx context.Context, g *globals, address string) error {
	client, err := g.client()
	if err != nil {
		return err
	}
	defer client.Close()
	pool, err := s.pool(g, client)
	if err != nil {
		return err
	}
	certificate, err := s.certificate()
	if err != nil {
		return usageError{err}
	}
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	log := slog.New(slog.NewTextHandler(os.Stderr, nil))
	log.Info("clients can ask the past", "listen", listener.Addr())
	return sqlproxy.Serve(ctx, listener, sqlproxy.Config{
		Log:   log,
		TLS:   &tls.Config{GetCertificate: s.showing(&certificate), NextProtos: []string{"postgresql"}},
		Roles: func(ctx context.Context) ([]datadir.Role, error) { return rolesAt(ctx, g, client, pageapi.Position{}) },
		RolesAt: func(ctx context.Context, m sqlproxy.Moment) ([]datadir.Role, error) {
			return rolesAt(ctx, g, client, pageapi.Position{Branch: m.Branch, LSN: m.LSN})
		},
		Resolve: func(ctx context.Context, text, zone string) (sqlproxy.Moment, error) {
			ctx, cancel := context.WithTimeout(ctx, g.timeout)
			defer cancel()
			return momentOf(ctx, client, text, zone)
		},
		Open: func(ctx context.Context, m sqlproxy.Moment) (*sqlproxy.Server, error) {
			c, err := pool.Open(ctx, pageapi.Position{Branch: m.Branch, LSN: m.LSN}, m.Last)
			if err != nil {
				return nil, err
			}
			keep := "everpage clone keep " + c.Name
			if home := string(pool.Home); home != defaultClones() {
				keep += " --clones " + shellQuote(home)
			}
			return &sqlproxy.Server{Socket: pool.Socket(c), WasWritten: c.WasWritten(), Retire: func() { pool.Written(c) }, Lost: func() { pool.Lost(c) }, Keep: keep, Notes: c.Notes}, nil
		},
		Backup: func(ctx context.Context, m sqlproxy.Moment) (*sqlproxy.Backup, error) {
			return backupOf(ctx, client, pageapi.Position{Branch: m.Branch, LSN: m.LSN})
		},
		WAL: walOf{client},
		Kept: func(m sqlproxy.Moment) bool {
			return pool.Has(pageapi.Position{Branch: m.Branch, LSN: m.LSN})
		},
	})
}

// rolesAt reads the roles as of a position; zero: now.
func rolesAt(ctx context.Context, g *globals, client *pageapi.Client, at pageapi.Position) ([]datadir.Role, error) {
	ctx, cancel := context.WithTimeout(ctx, g.timeout)
	defer cancel()
	// Without configuration files, for which a node asks the primary first.
	src, at, err := client.Catalogs(ctx, at)
	if err != nil {
		return nil, err
	}
	return datadir.Roles(ctx, src, at.LSN)
}

// backupOf describes a data directory for pg_basebackup, and holds its pages until it is taken. The zero position is that of a new standby.
func backupOf(ctx context.Context, client *pageapi.Client, at pageapi.Position) (b *sqlproxy.Backup, err error) {
	o := datadir.Options{TablespaceTarget: func(t datadir.Tablespace) (string, error) { return t.Location, nil }}
	if at.LSN == 0 {
		o.Standby = &datadir.Standby{Backup: true}
		if at, o.Standby.CheckPoint, err = client.LastCheckPoint(ctx); err != nil {
			return nil, err
		}
	}
	release, err := hold(ctx, client, at)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			release()
		}
	}()
	src, err := client.Snapshot(ctx, at)
	if err != nil {
		return nil, err
	}
	tree, err := client.PlanDirectory(ctx, src, o, 0)
	if err != nil {
		return nil, err
	}
	newest, err := client.Line(ctx, pageapi.Position{Branch: at.Branch})
	if err != nil {
		return nil, err
	}
	b = &sqlproxy.Backup{Tree: tree, Start: tree.CheckPoint, System: systemOf(newest), Release: release}
	if o.Standby != nil {
		b.Start = at.LSN // the checkpoint's record is between it and the newest LSN
	} else {
		b.System.Timeline, b.System.End = tree.Timeline, tree.WALEnd
	}
	return b, nil
}

func systemOf(l *pageapi.Line) sqlproxy.System {
	return sqlproxy.System{
		ID: l.Control.SystemID, Major: l.Control.Major, SegmentSize: uint32(l.SegmentSize()), Timeline: l.History.Timeline, End: l.End,
		Settings: map[string]string{"wal_segment_size": fmt.Sprintf("%dMB", l.SegmentSize()>>20), "data_directory_mode": "0700", "in_hot_standby": "on"},
	}
}

// walOf is the primary's WAL as the nodes have it.
type walOf struct{ client *pageapi.Client }

func (w walOf) Identify(ctx context.Context) (sqlproxy.System, error) {
	l, err := w.client.Line(ctx, pageapi.Position{})
	if err != nil {
		return sqlproxy.System{}, err
	}
	return systemOf(l), nil
}

func (w walOf) History(ctx context.Context, tli pg.TimelineID) ([]byte, error) {
	var b bytes.Buffer
	err := w.client.WALFile(ctx, 0, wal.HistoryName(tli), &b)
	return b.Bytes(), err
}

func (w walOf) Follow(ctx context.Context, tli pg.TimelineID, from pg.LSN, fn func(pg.LSN, []byte) error) (pg.LSN, pg.TimelineID, error) {
	return w.client.FollowWAL(ctx, tli, from, fn)
}

// showing chooses the certificate for each client. Unless the flags name one, that of the node comes first: the node renews it.
func (s *sqlFlags) showing(own *tls.Certificate) func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	return func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
		if s.cert != "" || s.node == nil {
			return own, nil
		}
		c, err := s.node.Certificate(hello)
		return cmp.Or(c, own), err
	}
}

// certificate is what clients see: the one of the flags, or one that nobody has signed.
func (s *sqlFlags) certificate() (tls.Certificate, error) {
	if s.cert != "" || s.key != "" {
		if s.cert == "" {
			return tls.Certificate{}, errors.New("--tls-key needs --tls-cert")
		}
		return tls.LoadX509KeyPair(s.cert, cmp.Or(s.key, s.cert))
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return tls.Certificate{}, err
	}
	const day = 24 * time.Hour
	template := &x509.Certificate{
		SerialNumber: big.NewInt(time.Now().UnixNano()), Subject: pkix.Name{CommonName: "everpage"}, DNSNames: []string{"localhost"},
		NotBefore: time.Now().Add(-day), NotAfter: time.Now().Add(3650 * day), ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, err
}

var (
	lsnText  = regexp.MustCompile(`^[0-9A-Fa-f]{1,8}/[0-9A-Fa-f]{1,8}$`)
	xidText  = regexp.MustCompile(`^(before-)?xid-([0-9]+)$`)
	spanText = regexp.MustCompile(`^[0-9]`)
)

// targetOf reads a moment as one text. zone is that of times without one; nil: the caller's.
func targetOf(text string, zone *time.Location) targetFlags {
	at := targetFlags{anywhere: true, zone: zone}
	if m := xidText.FindStringSubmatch(text); m != nil {
		at.before, at.xid = m[1] != "", m[2]
		return at
	}
	if lsnText.MatchString(text) {
		at.lsn = text
		return at
	}
	spaced := strings.ReplaceAll(text, "_", " ")
	at.time = spaced
	if _, err := at.target(); err == nil || spanText.MatchString(text) {
		return at
	}
	return targetFlags{anywhere: true, name: text}
}

// momentOf finds the moment that a client's text means.
func momentOf(ctx context.Context, client *pageapi.Client, text, zone string) (sqlproxy.Moment, error) {
	hint := "A moment is a time like '2026-03-01 12:00' or '10 minutes ago', an LSN, the name of a restore point, or before-xid-4711. everpage info shows which can be reached."
	at := targetOf(text, time.UTC)
	if clock := onClock(at.time); clock || zone != "" {
		location, err := zoneOf(ctx, client, zone)
		switch {
		case err == nil:
			at.zone = location
		case clock:
			return sqlproxy.Moment{}, &sqlproxy.TargetError{Err: err, Hint: "Set TimeZone to a name such as Europe/Berlin, or name the time's own zone."}
		}
	}
	if _, err := at.target(); err != nil { // what begins like a time may be a restore point's name, too
		if named := (targetFlags{anywhere: true, name: text}); resolves(ctx, client, named) {
			at = named
		}
	}
	pos, r, err := at.resolve(ctx, client)
	if err != nil {
		return sqlproxy.Moment{}, &sqlproxy.TargetError{Err: fmt.Errorf("%q: %w", text, err), Hint: hint}
	}
	if r.Branch != 0 {
		pos.Branch = r.Branch
	}
	m := sqlproxy.Moment{Branch: pos.Branch, LSN: pos.LSN, Note: r.Note}
	for _, e := range r.Around {
		if e.End <= r.LSN {
			m.Last = e.Time.Time()
		}
	}
	return m, nil
}

func resolves(ctx context.Context, client *pageapi.Client, at targetFlags) bool {
	_, _, err := at.resolve(ctx, client)
	return err == nil
}

// onClock tells whether a time is that of a clock, which depends on the zone.
func onClock(text string) bool {
	if _, exact := values.ParseTimestamp(text); exact {
		return false
	}
	now := time.Now().UTC()
	here, _, err := values.ParseLocalTime(text, now)
	east, _, _ := values.ParseLocalTime(text, now.In(time.FixedZone("", 3600)))
	return err == nil && !here.Equal(east)
}

// zoneOf finds a client's time zone, or that of the primary if it didn't name one.
func zoneOf(ctx context.Context, client *pageapi.Client, name string) (*time.Location, error) {
	if name == "" {
		now, err := client.State(ctx, pageapi.Position{})
		if err != nil {
			return nil, err
		}
		name = cmp.Or(datadir.Settings(now.Cluster.Files)["timezone"], "GMT")
	}
	return parseZone(name)
}

// offsetZone is a zone that is written as its distance, as drivers do for clocks that are never changed.
var offsetZone = regexp.MustCompile(`^(?:[A-Za-z]{3,}|<[A-Za-z0-9+-]+>)([+-]?)(\d{1,2})(?::?(\d{2}))?$`)

// parseZone reads a value of TimeZone: a name, or a distance, which POSIX counts to the west.
func parseZone(name string) (*time.Location, error) {
	for _, n := range []string{name, strings.ToUpper(name)} {
		if zone, err := time.LoadLocation(n); err == nil && n != "Local" {
			return zone, nil
		}
	}
	m := offsetZone.FindStringSubmatch(name)
	if m == nil {
		return nil, fmt.Errorf("time zone %q is not known here", name)
	}
	hours, _ := strconv.Atoi(m[2])
	minutes, _ := strconv.Atoi("0" + m[3])
	west := hours*3600 + minutes*60
	if m[1] == "-" {
		west = -west
	}
	return time.FixedZone(name, -west), nil
}
