package main

import (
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
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"everpage/cluster/link"
	"everpage/cmd/clone"
	"everpage/cmd/internal/hba"
	"everpage/cmd/internal/rights"
	"everpage/cmd/node"
	"everpage/cmd/sqlproxy"
	"everpage/pageapi"
	"everpage/wal/disk"
	"everpage/wal/pg"
)

// sqlFlags say how clients ask the past.
type sqlFlags struct {
	cloneFlags
	cert, key  string
	nodeCert   string
	hba        string
	maxServers int
	node       *node.Running // in this process; nil: there is none
}

// commonFlags are those that everpage sql and serve --sql spell alike.
func (s *sqlFlags) commonFlags(f *pflag.FlagSet) {
	s.cloneFlags.flags(f)
	f.StringVar(&s.hba, "hba", "", "`file` in the format of pg_hba.conf that decides who may connect, read at each login (default: the primary's pg_hba.conf)")
	f.IntVar(&s.maxServers, "max-servers", clone.DefaultMaxServers, "how many clones may run for sessions at once; one role can keep half of them busy")
}

func (s *sqlFlags) flags(f *pflag.FlagSet) {
	s.commonFlags(f)
	f.StringVar(&s.cert, "tls-cert", "", "PEM `file` with the certificate for clients (default: one that is made at each start)")
	f.StringVar(&s.key, "tls-key", "", "PEM `file` with its key (default that of --tls-cert)")
	f.StringVar(&s.nodeCert, "node-cert", "", "`file` with the certificate to show to nodes (default that of --tls-cert, if it has its key). A node on this machine wants none")
}

// serveFlags are the same flags for serve, where --tls-cert is the node's.
func (s *sqlFlags) serveFlags(serve *pflag.FlagSet) {
	f := pflag.NewFlagSet("sql", pflag.ContinueOnError)
	s.commonFlags(f)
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

A role gets only what it had at the moment and still has today: by pg_hba.conf, attributes, memberships, connection limits, and
by ownership, privileges and row security on what still exists. A session ends when its role loses a right. Clients log in with the
password that their role has now, even where pg_hba.conf says trust. Lines with other methods (cert, ldap, gss) refuse.
--hba names rules to use instead of the primary's.

The first client at a moment has a clone made, which takes about a second. Others share it until somebody writes to it.
It is deleted five minutes after the last client has left, or a day after if something was written.`,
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
	c.Flags().StringVar(&address, "listen", "127.0.0.1:5433", "`host:port` for clients")
	s.flags(c.Flags())
	return c
}

func (s *sqlFlags) serve(ctx context.Context, g *globals, address string) error {
	if s.maxServers < 1 {
		return usageError{errors.New("--max-servers must be at least 1")}
	}
	if s.hba != "" {
		if _, err := hba.FromFile(s.hba); err != nil {
			return usageError{fmt.Errorf("--hba: %w", err)}
		}
	}
	client, err := g.client()
	if err != nil {
		return err
	}
	defer client.Close()
	pool, err := s.pool(g, client)
	if err != nil {
		return err
	}
	pool.MaxServers = s.maxServers
	certificate, err := s.certificate()
	if err != nil {
		return usageError{err}
	}
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	log := slog.New(slog.NewTextHandler(os.Stderr, nil))
	access := &hbaSource{file: s.hba, client: client, timeout: g.timeout, log: log}
	access.announce(ctx)
	log.Info("clients can ask the past", "listen", listener.Addr())
	return sqlproxy.Serve(ctx, listener, sqlproxy.Config{
		Log: log,
		TLS: &tls.Config{GetCertificate: s.showing(&certificate), NextProtos: []string{"postgresql"}},
		HBA: access.rules,
		Now: func(ctx context.Context) (sqlproxy.Moment, error) {
			ctx, cancel := context.WithTimeout(ctx, g.timeout)
			defer cancel()
			_, at, err := client.Catalogs(ctx, pageapi.Position{})
			return sqlproxy.Moment{Branch: at.Branch, LSN: at.LSN}, err
		},
		Rights: func(ctx context.Context, m sqlproxy.Moment, database pg.Oid) (*rights.State, error) {
			ctx, cancel := context.WithTimeout(ctx, g.timeout)
			defer cancel()
			src, at, err := client.Catalogs(ctx, pageapi.Position{Branch: m.Branch, LSN: m.LSN})
			if err != nil {
				return nil, err
			}
			return rights.Read(ctx, src, at.LSN, database)
		},
		Resolve: func(ctx context.Context, text, zone string) (sqlproxy.Moment, error) {
			ctx, cancel := context.WithTimeout(ctx, g.timeout)
			defer cancel()
			return momentOf(ctx, client, text, zone)
		},
		Open: func(ctx context.Context, d sqlproxy.Demand) (*sqlproxy.Server, error) {
			c, release, err := pool.Open(ctx, clone.Demand{
				At: pageapi.Position{Branch: d.Branch, LSN: d.LSN}, Last: d.Last, Role: d.Role, Database: d.Database, Restrict: d.Restrict,
			})
			if err != nil {
				return nil, err
			}
			keep := "everpage clone keep " + c.Name
			if home := string(pool.Home); home != defaultClones() {
				keep += " --clones " + shellQuote(home)
			}
			return &sqlproxy.Server{
				Socket: pool.Socket(c), WasWritten: c.WasWritten(), Keep: keep, Notes: c.Notes,
				Retire: func() { pool.Retire(c) }, Lost: func() { pool.Lost(c) }, Release: release,
			}, nil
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
		cert, err := os.ReadFile(s.cert)
		if err != nil {
			return tls.Certificate{}, err
		}
		key, err := os.ReadFile(cmp.Or(s.key, s.cert))
		if err != nil {
			return tls.Certificate{}, err
		}
		return tls.X509KeyPair(disk.Text(cert), disk.Text(key))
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
