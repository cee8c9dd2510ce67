package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"runtime/debug"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"everpage/cluster/fsm"
	"everpage/cluster/pki"
	"everpage/cmd/compute/clone"
	"everpage/cmd/compute/primary"
	"everpage/cmd/compute/primary/machine"
	"everpage/cmd/compute/restore"
	"everpage/cmd/everpage/internal/backups"
	"everpage/cmd/internal/hint"
	"everpage/cmd/internal/values"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/stream"
)

type primaryCommand struct {
	g         *globals
	machine   machine.Config
	create    bool
	period    time.Duration
	account   string
	tokenFile string
	http      string
}

func newPrimary(g *globals) *cobra.Command {
	p := &primaryCommand{g: g, period: primary.DefaultPeriod}
	c := &cobra.Command{
		Use:   "primary DIR --disk SIZE --advertise HOST:PORT [-- OPTION...]",
		Short: "Run a database on the nodes' pages, or stand by to take it over",
		Long: `Run a stock PostgreSQL primary whose pages are on the nodes, in the foreground. DIR is a cache that
is kept within --disk (96MB or more), however large the database is; only temporary files, unlogged
tables and WAL that slots retain can exceed that. The same command on another machine is a spare:
it waits with an empty directory, and takes over when the primary stops, hangs or falls silent.
Each flush of the WAL waits for a majority of the nodes, so no confirmed commit is lost.

With --create, a source without a database gets an empty one. The role postgres gets the password of
--password-file, or else a new one in DIR/password. An existing primary is succeeded only after
"everpage history hand-over". The nodes need an object store. A new database has data checksums, the
encoding UTF8, and the locale of the environment, or else C.UTF-8.

The command prints a URL with which libpq finds the primary. With --http, a load balancer finds it
by GET /primary. Options after -- go to postgres. The command sets fsync, wal_sync_method and
synchronous_standby_names itself. SIGHUP reloads the server, and SIGTERM shuts it down. A successor
gets its configuration files, TLS keys and replication slots, and loses only what a restart on a
disk would lose. While no majority of the nodes confirms this machine as the primary, its server is
paused.

--http needs neither TLS nor a login. /primary, and Patroni's /, /master, /leader and /read-write,
succeed while the server admits clients. /readiness also succeeds on a spare that could take over,
and /liveness while this command makes progress.

Unless the configuration sets them, or includes a file outside the data directory, each start sets
effective_cache_size to the memory, shared_buffers to 40% of that but at most --disk, and both
effective_io_concurrency and maintenance_io_concurrency to 32. The memory is the machine's, divided
among its agents, or the limit of the control group, less 256MB for the mount. A new database has
full_page_writes = off in everpage.images.conf, until its settings allow a standby or an archive.

DIR must be empty or absent at first. DIR/data is the data directory; do not start or stop a server
there yourself. As root, the command runs the server as postgres, and only root may be able to
change the directories above DIR. With DIR as working directory, status and doctor find the nodes
through DIR/everpage.yaml. On a machine without a node, they also find that of the systemd
unit.`,
		Example: `  everpage primary /var/lib/everpage-primary --disk 20GB --create --advertise db1:5432
  everpage primary /var/lib/everpage-primary --disk 20GB --advertise db2:5432 --token-file token
  everpage primary /srv/db --disk 1GB --advertise 127.0.0.1:5433 -- -c shared_buffers=1GB`,
		Args: func(cmd *cobra.Command, args []string) error {
			if at := cmd.ArgsLenAtDash(); at >= 0 {
				args = args[:at]
			}
			return cobra.ExactArgs(1)(cmd, args)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := p.check(args[0], args[1:]); err != nil {
				return usageError{err}
			}
			err := p.run(cmd.Context(), cmd.OutOrStdout(), cmd.ErrOrStderr())
			if errors.Is(err, primary.ErrOptions) {
				return usageError{err}
			}
			return err
		},
	}
	f := c.Flags()
	values.SizeVar(f, &p.machine.Disk, "disk", "`size` that the data directory stays within")
	f.StringVar(&p.machine.Address, "advertise", "", "`host:port` at which the clients reach this machine's server")
	f.StringVar(&p.http, "http", "", "`host:port` for /primary, /readiness, /liveness and /metrics (default: none)")
	f.StringSliceVar(&p.machine.HostNames, "alias", nil, "further `names` for the server's certificate, such as that of a load balancer")
	f.BoolVar(&p.create, "create", false, "create an empty database if the source has none")
	f.StringVar(&p.machine.PasswordFile, "password-file", "", "with --create: `file` with the password of the role postgres")
	f.StringVar(&p.tokenFile, "token-file", "", "`file` with the line of \"everpage cert token\", in place of --tls-cert")
	values.SpanVar(f, &p.period, "failover-after", "`duration` of silence after which a spare takes over from this machine")
	f.StringVar(&p.machine.Bin, "pg-bin", "", "`directory` of PostgreSQL's executables (default: as installed; the newest for --create)")
	f.StringVar(&p.account, "user", "", "`account` that runs the server, if root runs the command (default: postgres)")
	// A node on the same machine has settings with the first three names.
	commandLineOnly(f, "advertise", "http", "token-file", "create", "disk", "password-file")
	return c
}

func (p *primaryCommand) check(dir string, options []string) (err error) {
	c := &p.machine
	switch {
	case c.Disk == 0 || c.Address == "":
		return errors.New("--disk and --advertise are required")
	case c.Disk < machine.LeastDisk:
		return fmt.Errorf("--disk must be at least %dMB", machine.LeastDisk>>20)
	case p.period < pageapi.MinLockPeriod || p.period > pageapi.MaxLockPeriod:
		return fmt.Errorf("--failover-after must be between %s and %s", pageapi.MinLockPeriod, pageapi.MaxLockPeriod)
	case c.PasswordFile != "" && !p.create:
		return errors.New("--password-file requires --create")
	case p.tokenFile != "" && (p.g.typed["tls-cert"] || p.g.access.Insecure):
		return errors.New("--token-file cannot be used with --tls-cert or --insecure")
	case p.account != "" && os.Geteuid() != 0:
		return errors.New("--user requires root")
	}
	c.Address, err = stream.ParseAddress(c.Address)
	if err != nil {
		return fmt.Errorf("--advertise: %w", err)
	}
	for _, name := range c.HostNames {
		if err := pki.CheckEndpointHost(name); err != nil {
			return fmt.Errorf("--alias: %w", err)
		}
	}
	advertised, _, _ := net.SplitHostPort(c.Address) // it is valid
	own, _ := os.Hostname()                          // an empty one is omitted
	c.HostNames = append(c.HostNames, advertised, own, "localhost")
	c.Memory = primaryMemory
	if cmp.Or(os.Getenv("LC_ALL"), os.Getenv("LC_CTYPE"), os.Getenv("LANG")) == "" { // with C, upper() and ILIKE would know only ASCII
		c.Locale = "C.UTF-8"
	}
	if c.PasswordFile != "" {
		if _, err := stream.ReadPassword(c.PasswordFile); err != nil {
			return fmt.Errorf("--password-file: %w", err)
		}
	}
	c.Account, err = clone.AccountOf(p.account)
	if err != nil {
		return err
	}
	c.Dir, err = restore.RealPath(dir)
	if err != nil {
		return err
	}
	c.Options = options
	return machine.CheckOptions(options)
}

func (p *primaryCommand) run(ctx context.Context, stdout, stderr io.Writer) (err error) {
	g := p.g
	g.others = nil
	log := hint.Logger(slog.New(slog.NewTextHandler(stderr, nil)), g.source)
	restartAfterPanic()
	reload := make(chan os.Signal, 1)
	signal.Notify(reload, syscall.SIGHUP)
	monitor := new(primary.Monitor)
	stopHTTP, err := serveMonitor(p.http, monitor)
	if err != nil {
		return err
	}
	defer stopHTTP()
	m, err := p.openMachine(ctx, stderr, log)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, m.Close(context.WithoutCancel(ctx))) }()
	if err := g.writeClientFile(m.Dir); err != nil { // the disk may be full of a directory that is about to be replaced
		log.Warn("could not record the nodes for status and doctor", "error", err)
	}
	notifyReady()

	if p.tokenFile != "" {
		enrollment := &primary.Enrollment{TokenFile: p.tokenFile, CertificateFile: g.access.TLS.Certificate, Servers: m.Servers, Log: log}
		if err := enrollment.Begin(ctx); err != nil {
			return fmt.Errorf("--token-file: %w", err)
		}
		renewing, stop := context.WithCancel(ctx)
		var renewal sync.WaitGroup
		renewal.Go(func() { enrollment.Run(renewing) })
		defer renewal.Wait()
		defer stop()
	} else if p.create && g.source != "" && !m.HasHeldDatabase() {
		if err := p.addSource(ctx); err != nil {
			return err
		}
	}
	host, _ := os.Hostname() // for display only
	return primary.Run(ctx, primary.Options{
		Name: host + ":" + m.Dir, Address: m.Address, Period: p.period, Create: p.create, Connect: g.client, Machine: m, Log: log,
		Reload: reload, Monitor: monitor,
		Announce: func(a primary.Announcement) { _ = g.printf(stdout, a, "%s: %s\n", a.Role, a.URL) }, // the database matters more than its output
	})
}

// restartAfterPanic makes a panic end the process by SIGABRT. Its usual status is that of wrong flags, after which a unit stays down.
func restartAfterPanic() { debug.SetTraceback("crash") }

// serveMonitor serves nothing if the address is empty.
func serveMonitor(address string, monitor *primary.Monitor) (stop func(), _ error) {
	if address == "" {
		return func() {}, nil
	}
	if _, _, err := net.SplitHostPort(address); err != nil {
		return nil, usageError{fmt.Errorf("--http must be like :8008 or 10.0.0.2:8008: %w", err)}
	}
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return nil, fmt.Errorf("--http: %w", err)
	}
	const patience = 10 * time.Second
	server := &http.Server{Handler: monitor.Handler(), ReadTimeout: patience, WriteTimeout: patience, MaxHeaderBytes: 16 << 10}
	go server.Serve(listener) // until it is closed
	return func() { _ = server.Close() }, nil
}

func (p *primaryCommand) openMachine(ctx context.Context, output io.Writer, log *slog.Logger) (_ *machine.Machine, err error) {
	g, c := p.g, p.machine
	if p.tokenFile != "" {
		g.access.TLS = pki.Files{Certificate: filepath.Join(c.Dir, machine.CertificateFile)}
	}
	c.Program, err = os.Executable()
	if err != nil {
		return nil, err
	}
	for address := range strings.SplitSeq(g.server, ",") {
		c.Servers = append(c.Servers, strings.TrimSpace(address))
	}
	c.Access, c.Output, c.Log = g.access, output, log
	c.Upload = func(ctx context.Context, pages *pageapi.Client) error {
		_, err := backups.Upload(ctx, pages, fsm.Following, g.timeout, false)
		return err
	}
	return machine.Open(ctx, c)
}

// addSource creates the source that --source names, unless it exists. With a token, its maker has done that.
func (p *primaryCommand) addSource(ctx context.Context) error {
	if err := awaitNode(ctx, p.g); err != nil {
		return err
	}
	_, err := callAdmin(ctx, p.g.ofCluster(), pb.AdminServiceClient.AddSource, &pb.AddSourceRequest{Name: p.g.source, Empty: true})
	return err
}
