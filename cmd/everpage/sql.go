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
	"log/slog"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"everpage/cluster/link"
	"everpage/cmd/node"
	"everpage/cmd/sqlproxy"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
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
