package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"everpage/cluster/link"
	"everpage/cmd/compute/clone"
	"everpage/cmd/compute/endpoint/backend"
	"everpage/cmd/compute/endpoint/branchserver"
	"everpage/cmd/compute/endpoint/sqlproxy"
	"everpage/cmd/internal/hba"
	"everpage/cmd/internal/hint"
	"everpage/cmd/internal/values"
	"everpage/cmd/node"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// sqlFlags configure the SQL endpoint.
type sqlFlags struct {
	cloneFlags
	cert, key  string
	hosts      []string // for the certificate of the cluster's CA
	requireTLS bool
	nodeCert   string
	hba        string
	maxServers int
	branches   branchserver.Options
	node       *node.Running // in this process; nil: there is none
}

// commonFlags are those that everpage sql and serve --sql spell alike.
func (s *sqlFlags) commonFlags(f *pflag.FlagSet) {
	f.StringVar(&s.hba, "hba", "", "`file` in pg_hba.conf format that controls who may connect, read at each login (default: the primary's pg_hba.conf)")
	f.IntVar(&s.maxServers, "max-servers", clone.DefaultMaxServers, "maximum `number` of clones running for sessions at once; one role can use at most half of them")
	f.IntVar(&s.branches.Max, "max-branches", 32, "maximum `number` of branches that are awake here at once")
	s.branches.Idle = 5 * time.Minute
	values.SpanVar(f, &s.branches.Idle, "branch-idle", "`duration` without sessions after which a branch's server is stopped")
	f.Var(branchDisk{&s.like.Disk}, "branch-disk", "`size` that the server of each branch stays within, by evicting pages that the nodes have (default: no limit)")
	f.StringVar(&s.branches.Address, "sql-advertise", "", "`host:port` at which other SQL endpoints reach this one (default: its listen address, or this machine's name)")
	f.StringSliceVar(&s.hosts, "sql-host", nil, "further `names` or addresses for the endpoint's certificate, such as a load balancer's")
	f.BoolVar(&s.requireTLS, "sql-require-tls", false, "refuse clients that connect without TLS")
}

// branchDisk is the value of --branch-disk.
type branchDisk struct{ bytes *int64 }

func (d branchDisk) Type() string { return "size" }

func (d branchDisk) String() string {
	if *d.bytes == 0 {
		return ""
	}
	return values.Size(*d.bytes)
}

func (d branchDisk) Set(text string) error {
	bytes, err := pg.ParseSize(text)
	if err != nil {
		return err
	}
	if bytes != 0 && bytes < clone.LeastBranchDisk {
		return fmt.Errorf("must be 0 or at least %s", values.Size(clone.LeastBranchDisk))
	}
	*d.bytes = bytes
	return nil
}

func (s *sqlFlags) flags(f *pflag.FlagSet) {
	s.cloneFlags.flags(f)
	s.commonFlags(f)
	f.StringVar(&s.cert, "tls-cert", "", "PEM `file` with the server certificate presented to clients (default: one from the cluster's CA)")
	f.StringVar(&s.key, "tls-key", "", "PEM `file` with the private key (default: the file of --tls-cert)")
	f.StringVar(&s.nodeCert, "node-cert", "", "`file` with the client certificate presented to nodes; not needed for a node on this machine (default: the file of --tls-cert, if it contains the key)")
}

// serveFlags are the same flags for serve, where --tls-cert is the node's.
func (s *sqlFlags) serveFlags(serve *pflag.FlagSet) {
	f := pflag.NewFlagSet("sql", pflag.ContinueOnError)
	s.commonFlags(f)
	f.StringVar(&s.cert, "sql-tls-cert", "", "PEM `file` with the server certificate presented to clients (default: that of --tls-cert, or one from the cluster's CA)")
	f.StringVar(&s.key, "sql-tls-key", "", "PEM `file` with the private key (default: the file of --sql-tls-cert)")
	f.VisitAll(func(flag *pflag.Flag) { flag.Usage = "with --sql: " + flag.Usage })
	s.cloneFlags.flags(serve) // for the clones of all parts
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
		Short: "Run the SQL endpoint: connect to branches and to any point in time",
		Long: `Run the SQL endpoint, through which ordinary PostgreSQL clients connect to any point in time. Append
@ and a target to the database name, or set everpage.at:

  psql "host=127.0.0.1 port=5433 user=app dbname='shop@yesterday 14:00'"
  psql postgresql://app@127.0.0.1:5433/shop@10min_ago
  psql "host=127.0.0.1 port=5433 user=app dbname=shop options='-c everpage.at=0/16B3740'"

A target is a time, an LSN, the name of a restore point, or before-xid-4711. Spaces can be written
as underscores. A time without a zone is read in the client's TimeZone, or else in the primary's.

The endpoint serves all sources, or only that of --source. A client names one as in
billing/shop@10min_ago, or sets everpage.source, and logs in with the roles of that source.
Otherwise it gets the source named default, or the only one. If that has a database whose name
contains the slash, the name means that database. Replication connections must use the setting.

The endpoint also serves branches. A login as branch_pr-17 or ROLE.pr-17 starts the server of
branch pr-17 on this machine, unless another endpoint runs it. See "everpage branch".

A role with the REPLICATION attribute can take a base backup as of a target:

  pg_basebackup -D /srv/copy \
    -d "host=127.0.0.1 port=5433 user=replicator options='-c everpage.at=before-deploy'"

A role has only the access that it had at the target and still has now. This covers pg_hba.conf,
role attributes, memberships and connection limits, and the ownership, privileges and row security
of objects that still exist. A session is terminated when its role loses a privilege.

Clients authenticate with the current password of their role, even where pg_hba.conf specifies
trust. Entries with other methods (cert, ldap, gss) reject the connection. --hba specifies rules to
use instead of the primary's.

The first connection to a target creates a clone, usually within a second. Later connections
share that clone until a session writes to it. The clone is deleted five minutes after its last
connection, or 24 hours after it if the clone was written to.`,
		Example: `  everpage sql
  everpage sql --listen 10.0.0.5:5433 --tls-cert server.crt --tls-key server.key
  everpage sql --hba /etc/everpage/sql_hba.conf
  everpage sql --server 10.0.0.5:5430 --node-cert reader.pem`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if g.access, err = s.access(g.access); err != nil {
				return err
			}
			return s.serve(cmd.Context(), g, address)
		},
	}
	c.Flags().StringVar(&address, "listen", "127.0.0.1:5433", "`host:port` on which to accept clients")
	s.flags(c.Flags())
	return c
}

func (s *sqlFlags) serve(ctx context.Context, g *globals, address string) error {
	if s.maxServers < 1 {
		return usageError{errors.New("--max-servers must be at least 1")}
	}
	if s.branches.Max < 1 {
		return usageError{errors.New("--max-branches must be at least 1")}
	}
	if s.hba != "" {
		if _, err := hba.FromFile(s.hba); err != nil {
			return usageError{fmt.Errorf("--hba: %w", err)}
		}
	}
	log := slog.New(slog.NewTextHandler(os.Stderr, nil))
	client, pool, err := s.connect(g)
	if err != nil {
		return err
	}
	client.UseSource(pageapi.DefaultSource)
	pool.Pages, pool.MaxServers = nil, s.maxServers // each session brings the client of its source
	host := &branchserver.Host{Options: s.branches}
	host.Pool, host.Connect, host.Log = pool, g.clientFor, log
	cluster := &backend.Cluster{Client: client, Connect: g.clientFor, Pool: pool, Host: host, Only: g.source, HBAFile: s.hba, Timeout: g.timeout, Log: log}
	if home := string(pool.Home); home != defaultClones() {
		cluster.CloneFlags = " --clones " + hint.Quote(home)
	}
	defer cluster.Close()
	given, err := s.givenCertificate()
	if err != nil {
		return usageError{err}
	}
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	if err := cluster.Announce(ctx); err != nil && s.node == nil { // a node must start before its source can be attached
		return errors.Join(err, listener.Close())
	}
	if host.Address, err = advertisedAddress(host.Address, listener.Addr()); err != nil {
		return errors.Join(err, listener.Close())
	}
	log.Info("clients can ask the past", "listen", listener.Addr())
	issued := s.issuedCertificate(g, log, listener.Addr(), address, host.Address)
	err = sqlproxy.Serve(ctx, listener, sqlproxy.Config{Backend: cluster, Log: log, TLS: s.endpointTLS(ctx, given, issued), RequireTLS: s.requireTLS})
	return cmp.Or(host.Close(), err)
}

// advertisedAddress is where other endpoints reach one that listens at an address.
func advertisedAddress(advertised string, listening net.Addr) (string, error) {
	if advertised != "" {
		if _, _, err := net.SplitHostPort(advertised); err != nil {
			return "", usageError{fmt.Errorf("--sql-advertise: %w", err)}
		}
		return advertised, nil
	}
	at := listening.(*net.TCPAddr)
	if !at.IP.IsUnspecified() {
		return at.String(), nil
	}
	host, err := os.Hostname()
	return net.JoinHostPort(host, fmt.Sprint(at.Port)), err
}
