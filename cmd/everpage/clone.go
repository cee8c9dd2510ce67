package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"everpage/cmd/compute/clone"
	"everpage/cmd/internal/hint"
	"everpage/cmd/internal/values"
	"everpage/cmd/target"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
)

func newClone(g *globals) *cobra.Command {
	var home string
	c := &cobra.Command{
		Use:   "clone",
		Short: "Run a writable PostgreSQL server on any point in history",
		Long: `Run a writable PostgreSQL server on any point in history.

A clone is an unmodified PostgreSQL server whose data directory is mounted from Everpage. It starts
in about a second or less, because each page is fetched when it is first read. Writes stay on this
machine and never reach the primary.

A clone runs until it is stopped or deleted. A supervisor restarts it after a crash and, if the
system starts "everpage clone supervise", after a reboot. Clones require Linux.`,
		Example: `  everpage clone create audit --time '10 minutes ago'
  everpage clone list
  everpage clone rm audit`,
	}
	c.PersistentFlags().StringVar(&home, "clones", defaultClones(), "`directory` that holds this account's clones")
	dir := func() (clone.Home, error) {
		path, err := filepath.Abs(home)
		return clone.Home(path), err
	}
	c.AddCommand(newCloneCreate(g, dir), newCloneList(g, dir), newCloneStart(g, dir), newCloneStop(g, dir), newCloneHydrate(g, dir), newCloneKeep(g, dir), newCloneRemove(g, dir), newCloneSupervise(dir))
	return c
}

// defaultClones is where an account's clones are unless --clones says otherwise.
func defaultClones() string {
	if os.Geteuid() == 0 {
		return "/var/lib/everpage-clones"
	}
	home, err := os.UserHomeDir()
	if err != nil {
		return "everpage-clones"
	}
	return filepath.Join(home, ".local", "state", "everpage", "clones")
}

// supervisorService names the service that supervises this account's directory of clones.
func supervisorService(clones string) string {
	account, err := user.Current()
	switch {
	case err != nil, clones != defaultClones():
		return "the supervisor's service"
	case os.Geteuid() == 0:
		return "everpage-clones.service (if enabled)"
	}
	return "everpage-clones@" + account.Username + ".service (if enabled)"
}

type homeFunc func() (clone.Home, error)

// supervised calls fn with a client of the supervisor.
func supervised(home homeFunc, fn func(*clone.Client) error) error {
	h, err := home()
	if err != nil {
		return err
	}
	program, err := os.Executable()
	if err != nil {
		return err
	}
	return fn(clone.NewClient(h, program))
}

// createdClone is what clone create prints.
type createdClone struct {
	clone.State
	Seconds float64        `json:"seconds"`
	Target  resolutionView `json:"target"`
	Clones  string         `json:"clones,omitempty"` // the value of --clones, unless that is the default
}

// cloneKind has the flags that choose the kind of a new clone.
type cloneKind struct {
	copied, mounted, standby bool
	primary                  string
}

func (k cloneKind) check(target pageapi.Target, disk int64) error {
	switch {
	case k.copied && k.mounted:
		return errors.New("--copy and --mount cannot be used together")
	case k.primary != "" && !k.standby:
		return errors.New("--primary requires --standby")
	case k.standby && target != pageapi.Target{}:
		return errors.New("--standby cannot be used with a target: a standby starts at the latest checkpoint")
	case disk != 0 && (!k.standby || k.copied):
		return errors.New("--disk requires --standby, and cannot be used with --copy")
	}
	return nil
}

func newCloneCreate(g *globals, home homeFunc) *cobra.Command {
	var at targetFlags
	var r clone.Request
	var kind cloneKind
	var noSandbox bool
	r.Lease, r.Wait = cloneLease, new(pageWait)
	c := &cobra.Command{
		Use:   "create NAME [--lsn L | --time T | --xid X | --name N]",
		Short: "Create a clone and start it",
		Long: `Create a clone at a recovery target, start it, and print how to connect. Without a target, the
clone is created as of the latest commit.

The primary's major version of PostgreSQL must be installed on this machine. If root creates the
clone, its server runs as postgres, or as the account that --user specifies. The account of a node
is rejected unless --allow-node-account is specified.

A clone cannot change the primary: archiving, synchronous standbys, subscriptions and background
jobs are disabled, and its server runs in a sandbox. The sandbox contains only the clone's own files
and processes, the PostgreSQL installation, and the system's programs and libraries. --allow-read
and --allow-write add paths. Foreign tables and extensions such as dblink have no network access
unless --allow-network is specified. Without namespaces, as in an ordinary container, a clone still
cannot connect to anything, and the command reports what is not isolated.

The clone inherits the primary's settings for sessions, queries and locks. The command prints every
setting that differs.

Anyone who can open the clone's socket directory can connect without a password. With --port, local
clients can also connect to localhost, with the password that their role had at the target.`,
		Example: `  everpage clone create before-accident --time '10 minutes ago'
  everpage clone create audit --time 'yesterday 14:00' --port 5440
  everpage clone create before-delete --xid 4711 --before
  everpage clone create test --copy
  everpage clone create reports --standby --primary 'host=db.example user=replicator' --port 5440`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := clone.CheckName(args[0]); err != nil {
				return usageError{err}
			}
			target, err := at.Parse()
			if err != nil {
				return err
			}
			if err := kind.check(target, r.Disk); err != nil {
				return usageError{err}
			}
			if r.Disk > 0 && !cmd.Flags().Changed("page-wait") { // an I/O error would shut the standby down
				*r.Wait = 0
			}
			r.MustMount = kind.mounted
			if noSandbox {
				r.Isolation = clone.SandboxOptional
			}
			r.Network = r.Network || kind.standby // it has to reach the primary and the page server
			if r.Workers > 0 {
				fmt.Fprintln(cmd.ErrOrStderr(), "warning: with --workers, the primary's extensions also run their background jobs in the clone. These can change its data and, with --allow-network, the data of other servers")
			}
			ctx := cmd.Context()
			began := time.Now()
			client, err := g.client()
			if err != nil {
				return err
			}
			defer client.Close()
			resolver := g.targets(client, "clone")
			resolver.AllowLag = kind.standby
			point, err := resolver.Resolve(ctx, at.Spec)
			pos, resolution := point.Position(), &point.Resolution
			short, cancel := context.WithTimeout(ctx, g.timeout)
			defer cancel()
			if err == nil && kind.standby {
				err = g.restoreEnv(client).CheckStandbyAccount(short, r.User)
			}
			if err == nil && kind.standby {
				r.Kind = clone.KindStandby
				pos, r.Standby, err = g.restoreEnv(client).NewStandby(short, kind.primary)
			}
			if err != nil {
				return err
			}
			r.Name, r.At, r.Copy, r.Servers, r.Access = args[0], pos, kind.copied, strings.Split(g.server, ","), g.access
			r.Time = point.LastCommit()
			if kind.standby {
				r.Time = lastCommitAt(short, client, pos)
			}
			p := newProgress(os.Stderr, g.quiet)
			r.Progress = func(d datadir.Progress) {
				p.Show("copying", d.Bytes, d.TotalBytes, fmt.Sprintf("%d of %d files", d.Files, d.TotalFiles))
			}
			return supervised(home, func(s *clone.Client) error {
				h, err := home()
				if err != nil {
					return err
				}
				r.Supervisor = s
				made, err := clone.Create(ctx, client, h, r)
				p.Done()
				if err != nil {
					return err
				}
				warnOfDamage(cmd.ErrOrStderr(), made.Damaged)
				state, err := s.StartNew(ctx, made)
				if err != nil {
					return err
				}
				v := createdClone{State: state, Seconds: time.Since(began).Seconds(), Target: resolutionJSON(point)}
				if string(h) != defaultClones() {
					v.Clones = string(h)
				}
				return g.print(cmd.OutOrStdout(), v, func(w io.Writer) error { return printCreated(w, v, resolution) })
			})
		},
	}
	at.allFlags(c.Flags())
	f := c.Flags()
	f.IntVar(&r.Port, "port", 0, "TCP `port` on localhost (default: Unix socket only)")
	f.BoolVar(&kind.mounted, "mount", false, "fetch each page when it is first read (default, if this machine has FUSE)")
	values.SpanVar(f, r.Wait, "page-wait", pageWaitUsage)
	f.BoolVar(&kind.copied, "copy", false, "copy all pages before starting, so that the clone does not depend on the cluster")
	f.BoolVar(&kind.standby, "standby", false, "create a standby of the primary, which fetches all pages in the background")
	f.StringVar(&kind.primary, "primary", "", "with --standby: `conninfo` for streaming from the primary (default: fetch WAL from the cluster)")
	values.SizeVar(f, &r.Disk, "disk", "with --standby: `size` that the standby stays within, instead of fetching all pages")
	commandLineOnly(f, "disk")
	f.StringVar(&r.User, "user", "", "`account` that runs the server, if root creates the clone (default postgres)")
	f.BoolVar(&r.NodeAccount, "allow-node-account", false, nodeAccountUsage)
	f.StringVar(&r.Bin, "pg-bin", "", "`directory` of the PostgreSQL executables (default: detected from the major version)")
	f.IntVar(&r.Workers, "workers", 0, "`number` of background workers for parallel queries and extensions; also enables the jobs of extensions such as pg_cron")
	f.StringSliceVar(&r.Without, "without", nil, "preloaded `libraries` of the primary to omit from the clone")
	f.BoolVar(&r.Network, "allow-network", false, "allow the clone to connect to other servers, for example through foreign tables")
	f.BoolVar(&noSandbox, "allow-no-sandbox", false, noSandboxUsage)
	allowFlags(f, &r.Allowed)
	f.BoolVar(&r.NoHints, "no-hint-bits", false, "serve pages exactly as redo produced them; the server then sets hint bits itself, so reads cause writes")
	values.SpanVar(f, &r.Lease, "lease", "`duration` for which the cluster retains the clone's pages if this machine stops renewing the lease")
	return c
}

// lastCommitAt returns the time of the last commit at a position, or zero if it is not known.
func lastCommitAt(ctx context.Context, client *pageapi.Client, pos pageapi.Position) time.Time {
	found, err := client.Resolve(ctx, pageapi.Target{Branch: pos.Branch, LSN: pos.LSN})
	if err != nil {
		return time.Time{}
	}
	return target.Point{Resolution: *found}.LastCommit()
}

// allowFlags name the paths that a clone's server may use.
func allowFlags(f *pflag.FlagSet, a *clone.Allowed) {
	f.StringArrayVar(&a.Read, "allow-read", nil, "`path` that the clone may read, for example for file_fdw; it can also connect to sockets there (repeatable)")
	f.StringArrayVar(&a.Write, "allow-write", nil, "`path` that the clone may read and write, for example for a new tablespace (repeatable)")
}

func printCreated(w io.Writer, v createdClone, r *pageapi.Resolution) error {
	name := v.Name
	if v.SourceName() != pageapi.DefaultSource {
		name += " of source " + v.Source
	}
	fmt.Fprintf(w, "clone %s is running PostgreSQL %d as of %s (started in %.1f s)\n", name, v.Major, v.LSN, v.Seconds)
	if _, err := fmt.Fprintf(w, "connect with: psql %s\n\n", hint.Quote(v.URI)); err != nil {
		return err
	}
	if len(r.Around) > 0 || r.Note != "" {
		fmt.Fprint(w, "the target is ")
		if err := printResolution(w, r); err != nil {
			return err
		}
		fmt.Fprintln(w)
	}
	if n := len(v.Unsorted); n > 0 {
		fmt.Fprintf(w, "note: %d indexes are invalid until REINDEX: %s\n", n, strings.Join(v.Unsorted, ", "))
	}
	if v.Kind() == clone.KindStandby && v.LSN < r.LSN {
		fmt.Fprintf(w, "note: this standby started at the last checkpoint, and is catching up with %s of WAL. It has the target once pg_last_wal_replay_lsn() reaches %s\n",
			values.Size(r.LSN-v.LSN), r.LSN)
	}
	if v.Disk > 0 {
		fmt.Fprintf(w, "note: this standby stays within %s, and depends on the cluster for its other pages\n", values.Size(v.Disk))
	} else if v.Kind() == clone.KindStandby && !v.Complete {
		fmt.Fprintf(w, "note: this standby depends on the cluster until it has fetched all pages. Under Patroni, set the tag nofailover until \"everpage clone hydrate %s\" returns\n", v.Name)
	}
	for _, n := range slices.Concat(v.Notes, v.Differences) {
		fmt.Fprintln(w, "note:", n)
	}
	return nil
}

// withClone returns the RunE of a command whose argument is a clone.
func withClone(g *globals, home homeFunc, fn func(*cobra.Command, *clone.Client, string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		if err := checkCloneSource(g, home, args[0]); err != nil {
			return err
		}
		return supervised(home, func(s *clone.Client) error { return fn(cmd, s, args[0]) })
	}
}

func newCloneStart(g *globals, home homeFunc) *cobra.Command {
	var paths clone.Allowed
	c := &cobra.Command{
		Use:   "start NAME",
		Short: "Start a stopped clone",
		Long: `Start a stopped clone. Paths added with --allow-read and --allow-write remain allowed on later
starts.

A clone tracks the nodes that join and leave its cluster. If none of the nodes that it knows
remains, for example after the cluster was recovered on another machine, specify one with --server.
This also works for a running clone. The node is used only if it has the clone's history. The
command waits up to --timeout for a node that is still replaying WAL, and then fails.`,
		Example: `  everpage clone start audit
  everpage clone start reports --allow-write /srv/reports-tablespace
  everpage clone start audit --server pages2.example:5430 --tls-cert reader.pem`,
		Args: cobra.ExactArgs(1),
		RunE: withClone(g, home, func(cmd *cobra.Command, s *clone.Client, name string) error {
			if _, err := redirectClone(cmd, g, home, name); err != nil {
				return err
			}
			if err := s.Allow(cmd.Context(), name, paths); err != nil {
				return err
			}
			state, err := s.Start(cmd.Context(), name)
			if err != nil {
				return err
			}
			return g.printf(cmd.OutOrStdout(), state, "connect with: psql %s\n", hint.Quote(state.URI))
		}),
	}
	allowFlags(c.Flags(), &paths)
	return c
}

func newCloneStop(g *globals, home homeFunc) *cobra.Command {
	return &cobra.Command{
		Use:   "stop NAME",
		Short: "Stop a clone and keep its data",
		Long: `Stop a clone with a fast shutdown, and unmount its data directory. The clone keeps its data and its
lease, and remains stopped until "everpage clone start" is run.`,
		Example: `  everpage clone stop audit`,
		Args:    cobra.ExactArgs(1),
		RunE: withClone(g, home, func(cmd *cobra.Command, s *clone.Client, name string) error {
			state, err := s.Stop(cmd.Context(), name)
			if err != nil {
				return err
			}
			return g.printf(cmd.OutOrStdout(), state, "clone %s is stopped\n", state.Name)
		}),
	}
}

func newCloneHydrate(g *globals, home homeFunc) *cobra.Command {
	return &cobra.Command{
		Use:   "hydrate NAME",
		Short: "Fetch all pages of a clone, making it independent of the cluster",
		Long: `Fetch all pages of a clone while it is running. From its next start on, the clone runs on an
ordinary data directory and requires neither a mount nor the cluster.

Ctrl-C only stops the waiting: the pages are still fetched in the background.`,
		Example: `  everpage clone hydrate audit`,
		Args:    cobra.ExactArgs(1),
		RunE: withClone(g, home, func(cmd *cobra.Command, s *clone.Client, name string) error {
			if _, err := s.Hydrate(cmd.Context(), name); err != nil {
				return err
			}
			state, err := hydrated(cmd.Context(), g, s, name)
			if err != nil {
				return err
			}
			return g.printf(cmd.OutOrStdout(), state, "clone %s has fetched all pages: %s on disk\n", state.Name, values.Size(state.Bytes))
		}),
	}
}

func newCloneKeep(g *globals, home homeFunc) *cobra.Command {
	return &cobra.Command{
		Use:   "keep NAME",
		Short: "Prevent a clone of the SQL endpoint from expiring",
		Long: `Keep a clone that "everpage sql" created until it is deleted with "everpage clone rm". Otherwise
such a clone is deleted 5 minutes after its last connection, or after 24 hours if a session wrote
to it.

Each session receives the name of its clone in a notice when it connects. Sessions that start after
this command get a different clone.`,
		Example: `  everpage clone keep sql-1-16B3740-1`,
		Args:    cobra.ExactArgs(1),
		RunE: withClone(g, home, func(cmd *cobra.Command, s *clone.Client, name string) error {
			state, err := s.Keep(cmd.Context(), name)
			if err != nil {
				return err
			}
			return g.printf(cmd.OutOrStdout(), state, "clone %s is kept until you run \"everpage clone rm %s\"\n", state.Name, state.Name)
		}),
	}
}

// hydrated waits until a clone has all pages.
func hydrated(ctx context.Context, g *globals, s *clone.Client, name string) (clone.State, error) {
	p := newProgress(os.Stderr, g.quiet)
	defer p.Done()
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	const retried = 3 * time.Second // by then the mount has withdrawn the result of an earlier attempt
	began := time.Now()
	for {
		list, err := s.List(ctx)
		if err != nil {
			return clone.State{}, err
		}
		i := slices.IndexFunc(list, func(c clone.State) bool { return c.Name == name })
		switch {
		case i < 0:
			return clone.State{}, &clone.NotFoundError{Name: name}
		case list[i].Complete:
			return s.Hydrate(ctx, name) // now that returns once the lease has ended
		case list[i].State == clone.Lost:
			return clone.State{}, fmt.Errorf("could not fetch all pages of clone %q: %s", name, list[i].Problem)
		case list[i].State != clone.Running && list[i].State != clone.Starting:
			return clone.State{}, fmt.Errorf("could not fetch all pages: clone %q is in state %q; run \"everpage clone start %s\" to resume", name, list[i].State, name)
		case list[i].Stalled && time.Since(began) > retried:
			return clone.State{}, fmt.Errorf("clone %q has fetched all intact pages, but still depends on the cluster: %s", name, list[i].Problem)
		}
		p.Show("fetching", list[i].Fetched, list[i].Total, "")
		select {
		case <-ctx.Done():
			return clone.State{}, context.Cause(ctx)
		case <-tick.C:
		}
	}
}

func newCloneRemove(g *globals, home homeFunc) *cobra.Command {
	var force bool
	c := &cobra.Command{
		Use:   "rm NAME [NAME …]",
		Short: "Stop clones and delete their data",
		Long: `Stop clones, delete everything that was written to them, and release their leases. This cannot be
undone. A clone that nodes follow as their primary, such as a promoted standby, is refused.

The command also deletes a clone whose creation was interrupted.`,
		Example: `  everpage clone rm audit`,
		Args:    cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return supervised(home, func(s *clone.Client) error {
				remove := s.Remove
				if force {
					remove = s.ForceRemove
				}
				var errs []error
				for _, name := range args {
					err := checkCloneSource(g, home, name)
					if err == nil {
						err = remove(cmd.Context(), name)
					}
					errs = append(errs, err)
					if err == nil && g.output != "json" {
						fmt.Fprintf(cmd.OutOrStdout(), "clone %s was deleted\n", name)
					}
				}
				return errors.Join(errs...)
			})
		},
	}
	c.Flags().BoolVar(&force, "force", false, "delete a clone even if nodes follow it as their primary")
	commandLineOnly(c.Flags(), "force")
	return c
}

func newCloneSupervise(home homeFunc) *cobra.Command {
	var untilIdle bool
	c := &cobra.Command{
		Use:   "supervise",
		Short: "Run the supervisor of this account's clones",
		Long: `Run the supervisor, which starts this account's clones, restarts them after a crash, and renews
their leases. It also keeps the directories of "everpage restore --mount" mounted. Other commands
start it on demand. Run it as a system service to restart clones and mounts after a reboot.

Clones keep running when the supervisor exits, and the next supervisor adopts them. It can therefore
be upgraded at any time.`,
		Example: `  everpage clone supervise`,
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			h, err := home()
			if err != nil {
				return err
			}
			program, err := os.Executable()
			if err != nil {
				return err
			}
			ready := func() {
				if !untilIdle { // one that a command has started does not speak for that command's unit
					notifyReady()
				}
			}
			return clone.Supervise(cmd.Context(), h, program, untilIdle, ready, slog.New(slog.NewTextHandler(os.Stderr, nil)))
		},
	}
	c.Flags().BoolVar(&untilIdle, "until-idle", false, "exit after one minute without clones, as when started on demand")
	return c
}
