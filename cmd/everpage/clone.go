package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"everpage/cmd/clone"
	"everpage/cmd/values"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
)

func newClone(g *globals) *cobra.Command {
	var home string
	c := &cobra.Command{
		Use:   "clone",
		Short: "Run a stock PostgreSQL as of any moment, within a second",
		Long: `Run a stock PostgreSQL as of any moment, within a second.

A clone fetches a page when it is read for the first time. What is written to it stays on this machine, and changes nothing of the source. It keeps running, also after a
crash or a restart of the machine, until it is stopped or removed.`,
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
}

func newCloneCreate(g *globals, home homeFunc) *cobra.Command {
	var at targetFlags
	var r clone.Request
	var copied, mounted, standby bool
	var primary string
	r.Lease, r.Wait = cloneLease, new(pageWait)
	c := &cobra.Command{
		Use:   "create NAME [--lsn L | --time T | --xid X | --name N]",
		Short: "Make a clone and start it",
		Long: `Make a clone as of a moment, start it, and print how to connect. Without a target it is the newest readable LSN.

The server is a stock PostgreSQL of the source's major. It must be installed on this machine. Root's clones run as postgres, or as --user.
The account of the page server is refused.

A clone can't change its source: it has no archive, standbys, subscriptions or jobs, and its server runs in a sandbox.
That shows it the clone's own files and processes, PostgreSQL's installation and the system's programs and libraries.
--allow-read and --allow-write add paths. Foreign tables and extensions like dblink reach nothing unless --allow-network
is given. A machine that cannot create the sandbox runs only clones with --allow-network or --standby, and the command
says what is not isolated.

It has the source's settings for sessions, queries and locks; every setting that differs is printed.

Whoever can open the clone's socket directory connects without a password. With --port, clients on this machine also connect to localhost, with the password that
their role had at that moment.`,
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
			if copied && mounted {
				return usageError{errors.New("a clone is a --copy or a --mount, not both")}
			}
			target, err := at.target()
			if err != nil {
				return err
			}
			if (standby && target != pageapi.Target{}) || (primary != "" && !standby) {
				return usageError{errors.New("--standby begins at the last checkpoint: it takes --primary, but no target")}
			}
			r.Network = r.Network || standby // it has to reach the primary and the page server
			if r.Workers > 0 {
				fmt.Fprintln(cmd.ErrOrStderr(), "warning: with --workers the source's extensions run their jobs in the clone, too. They may change its data, and with --allow-network that of other servers")
			}
			ctx := cmd.Context()
			began := time.Now()
			client, err := g.client()
			if err != nil {
				return err
			}
			defer client.Close()
			short, cancel := context.WithTimeout(ctx, g.timeout)
			defer cancel()
			pos, resolution, err := at.resolve(short, client)
			if err == nil && standby {
				pos, r.Standby, err = newStandby(short, g, client, primary)
			}
			if err != nil {
				return err
			}
			r.Name, r.At, r.Copy, r.Servers, r.Access = args[0], pos, copied, strings.Split(g.server, ","), g.access
			for _, e := range resolution.Around {
				if e.End <= resolution.LSN {
					r.Time = e.Time.Time()
				}
			}
			p := newProgress(os.Stderr, g.quiet)
			r.Progress = func(d datadir.Progress) {
				p.show("copying", d.Bytes, d.TotalBytes, fmt.Sprintf("%d of %d files", d.Files, d.TotalFiles))
			}
			return supervised(home, func(s *clone.Client) error {
				h, err := home()
				if err != nil {
					return err
				}
				r.Supervisor = s
				made, err := clone.Create(ctx, client, h, r)
				p.done()
				if none, ok := errors.AsType[*clone.NoMountError](err); ok {
					return fmt.Errorf("clones can't be mounted here: %w; --copy writes all %s instead, and %s are free", none.Why, values.Size(none.Bytes), values.Size(none.Free))
				}
				if err != nil {
					return err
				}
				state, err := s.StartNew(ctx, made)
				if err != nil {
					return err
				}
				v := createdClone{State: state, Seconds: time.Since(began).Seconds(), Target: resolutionJSON(resolution)}
				return g.print(cmd.OutOrStdout(), v, func(w io.Writer) error { return printCreated(w, v, resolution) })
			})
		},
	}
	at.allFlags(c.Flags())
	f := c.Flags()
	f.IntVar(&r.Port, "port", 0, "`port` on localhost, for clients that don't use the Unix socket")
	f.BoolVar(&mounted, "mount", false, "fetch pages when they are read (default)")
	values.SpanVar(f, r.Wait, "page-wait", pageWaitUsage)
	f.BoolVar(&copied, "copy", false, "write all pages first; the clone then needs no page server any more")
	f.BoolVar(&standby, "standby", false, "make a standby of the primary, which has all pages after a while")
	f.StringVar(&primary, "primary", "", "with --standby: `conninfo` by which it streams from the primary (default: its WAL comes from the page server)")
	f.StringVar(&r.User, "user", "", "`account` of the server, if root makes the clone (default postgres)")
	f.BoolVar(&r.NodeAccount, "allow-node-account", false, nodeAccountUsage)
	f.StringVar(&r.Bin, "pg-bin", "", "`directory` of the server's programs (default: found by the major)")
	f.IntVar(&r.Workers, "workers", 0, "background `workers` that parallel queries and extensions may have; jobs of extensions like pg_cron run then, too")
	f.StringSliceVar(&r.Without, "without", nil, "preloaded `libraries` of the source that the clone does without")
	f.BoolVar(&r.Network, "allow-network", false, "let the clone reach other servers, by foreign tables for example")
	allowFlags(f, &r.Allowed)
	f.BoolVar(&r.NoHints, "no-hint-bits", false, "show pages exactly as redo made them; the server then sets hint bits itself, and writes pages that it has only read")
	values.SpanVar(f, &r.Lease, "lease", "how `long` the page server keeps the clone's pages while the clone's machine is away")
	return c
}

// allowFlags name the paths that a clone's server may use.
func allowFlags(f *pflag.FlagSet, a *clone.Allowed) {
	f.StringArrayVar(&a.Read, "allow-read", nil, "`path` that the clone may read, for file_fdw for example; it can also connect to sockets there (repeatable)")
	f.StringArrayVar(&a.Write, "allow-write", nil, "`path` that the clone may read and write, for a new tablespace for example (repeatable)")
}

func printCreated(w io.Writer, v createdClone, r *pageapi.Resolution) error {
	fmt.Fprintf(w, "clone %s runs PostgreSQL %d as of %s, %.1f s after the command\n", v.Name, v.Major, v.LSN, v.Seconds)
	if len(r.Around) > 0 || r.Note != "" {
		fmt.Fprint(w, "\nthe target is ")
		if err := printResolution(w, r); err != nil {
			return err
		}
		fmt.Fprintln(w)
	}
	if n := len(v.Unsorted); n > 0 {
		fmt.Fprintf(w, "note: %d indexes are not used until REINDEX, since this machine sorts text by other versions of its libraries: %s\n", n, strings.Join(v.Unsorted, ", "))
	}
	if v.Standby && !v.Complete {
		fmt.Fprintf(w, "note: this standby needs the page server until it has all pages. Under Patroni give it the tag nofailover until everpage clone hydrate %s returns\n", v.Name)
	}
	for _, n := range slices.Concat(v.Notes, v.Differences) {
		fmt.Fprintln(w, "note:", n)
	}
	_, err := fmt.Fprintf(w, "connect with: psql %s\n", shellQuote(v.URI))
	return err
}

func newCloneStart(g *globals, home homeFunc) *cobra.Command {
	var paths clone.Allowed
	c := &cobra.Command{
		Use:   "start NAME",
		Short: "Start a stopped clone",
		Long: `Start a stopped clone. Paths that are allowed here stay allowed for later starts.

A clone follows its cluster as nodes join and leave. If none of the nodes that it knows is left, as after a recovery on another machine, name one with --server.
That works for a running clone, too. The clone uses the node only if it has the clone's history.`,
		Example: `  everpage clone start audit
  everpage clone start reports --allow-write /srv/reports-tablespace
  everpage clone start audit --server pages2.example:5430 --tls-cert reader.pem`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			redirectClone(cmd, g, home, args[0])
			return supervised(home, func(s *clone.Client) error {
				if err := s.Allow(cmd.Context(), args[0], paths); err != nil {
					return err
				}
				state, err := s.Start(cmd.Context(), args[0])
				if err != nil {
					return err
				}
				return g.print(cmd.OutOrStdout(), state, func(w io.Writer) error {
					_, err := fmt.Fprintf(w, "connect with: psql %s\n", shellQuote(state.URI))
					return err
				})
			})
		},
	}
	allowFlags(c.Flags(), &paths)
	return c
}

func newCloneStop(g *globals, home homeFunc) *cobra.Command {
	return &cobra.Command{
		Use:     "stop NAME",
		Short:   "Stop a clone; what was written to it stays",
		Example: `  everpage clone stop audit`,
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return supervised(home, func(s *clone.Client) error {
				state, err := s.Stop(cmd.Context(), args[0])
				if err != nil {
					return err
				}
				return g.print(cmd.OutOrStdout(), state, func(w io.Writer) error {
					_, err := fmt.Fprintf(w, "clone %s is stopped\n", state.Name)
					return err
				})
			})
		},
	}
}

func newCloneHydrate(g *globals, home homeFunc) *cobra.Command {
	return &cobra.Command{
		Use:   "hydrate NAME",
		Short: "Fetch all pages of a clone, so that it needs no page server",
		Long: `Fetch all pages of a clone while it runs. When it starts the next time, it does so on an ordinary data directory, without a mount and without the page server. Ctrl-C ends the
waiting only.`,
		Example: `  everpage clone hydrate audit`,
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return supervised(home, func(s *clone.Client) error {
				if _, err := s.Hydrate(cmd.Context(), args[0]); err != nil {
					return err
				}
				state, err := hydrated(cmd.Context(), g, s, args[0])
				if err != nil {
					return err
				}
				return g.print(cmd.OutOrStdout(), state, func(w io.Writer) error {
					_, err := fmt.Fprintf(w, "clone %s has all of its pages: %s on disk\n", state.Name, values.Size(state.Bytes))
					return err
				})
			})
		},
	}
}

func newCloneKeep(g *globals, home homeFunc) *cobra.Command {
	return &cobra.Command{
		Use:   "keep NAME",
		Short: "Have a clone stay that a session of everpage sql has written to",
		Long: `Have a clone stay until it is removed. Clones that everpage sql makes go by themselves when nobody uses them: after five minutes, or after a day if something was written.
The session that wrote hears the clone's name when it begins. Sessions that begin later get another clone.`,
		Example: `  everpage clone keep sql-1-16B3740-1`,
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return supervised(home, func(s *clone.Client) error {
				state, err := s.Keep(cmd.Context(), args[0])
				if err != nil {
					return err
				}
				return g.print(cmd.OutOrStdout(), state, func(w io.Writer) error {
					_, err := fmt.Fprintf(w, "clone %s stays until everpage clone rm %s\n", state.Name, state.Name)
					return err
				})
			})
		},
	}
}

// hydrated waits until a clone has all pages.
func hydrated(ctx context.Context, g *globals, s *clone.Client, name string) (clone.State, error) {
	p := newProgress(os.Stderr, g.quiet)
	defer p.done()
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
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
			return list[i], nil
		case list[i].State != clone.Running && list[i].State != clone.Starting:
			return clone.State{}, fmt.Errorf("clone %s is %s: start it to go on", name, list[i].State)
		}
		p.show("fetching", list[i].Fetched, list[i].Total, "")
		select {
		case <-ctx.Done():
			return clone.State{}, context.Cause(ctx)
		case <-tick.C:
		}
	}
}

func newCloneRemove(g *globals, home homeFunc) *cobra.Command {
	return &cobra.Command{
		Use:     "rm NAME [NAME …]",
		Short:   "Stop clones and delete all that was written to them",
		Example: `  everpage clone rm audit`,
		Args:    cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return supervised(home, func(s *clone.Client) error {
				var errs []error
				for _, name := range args {
					err := s.Remove(cmd.Context(), name)
					errs = append(errs, err)
					if err == nil && g.output != "json" {
						fmt.Fprintf(cmd.OutOrStdout(), "clone %s is removed\n", name)
					}
				}
				return errors.Join(errs...)
			})
		},
	}
}

func newCloneSupervise(home homeFunc) *cobra.Command {
	var untilIdle bool
	c := &cobra.Command{
		Use:   "supervise",
		Short: "Keep this account's clones running",
		Long: `Keep this account's clones running. The other clone commands start it when they need it. Let the system start it so that clones come back after a restart of the machine.

The clones go on when it ends, and are found again when it starts: it can be upgraded at any time.`,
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
			return clone.Supervise(cmd.Context(), h, program, untilIdle, slog.New(slog.NewTextHandler(os.Stderr, nil)))
		},
	}
	c.Flags().BoolVar(&untilIdle, "until-idle", false, "end after a minute without a clone, as when another command starts it")
	return c
}
