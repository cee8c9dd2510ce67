package main

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"os/user"
	"strconv"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"everpage/cmd/compute/clone"
	"everpage/cmd/compute/mountserver"
	"everpage/cmd/internal/values"
	"everpage/pageapi"
	"everpage/pageapi/fusefs"
	"everpage/pageapi/overlay"
)

// pageWait is how long a clone waits for a page while no node answers.
const pageWait = 30 * time.Second

const pageWaitUsage = "`duration` that a statement waits for a page before it fails with an I/O error; 0 means no limit"

// newMount serves the data directory of a clone. Whoever looks after clones starts it as a process of its own.
func newMount(g *globals) *cobra.Command {
	o := fusefs.Options{Wait: pageWait}
	var account string
	c := &cobra.Command{
		Use:    "mount --overlay DIR --at MOUNTPOINT",
		Short:  "Mount the data directory of a clone",
		Hidden: true,
		Long: `Mount the data directory of a clone. The supervisor runs this command. The overlay records which
pages are not local and which nodes have them; --server specifies other nodes.

The command prints "ready" when a server can start on the mount point. On SIGUSR1 it fetches all
pages while the server keeps running: it prints "hydrating DONE TOTAL", in bytes, once a second, and
"hydrated" when the overlay has become an ordinary data directory.

On SIGTERM it unmounts the directory. It exits once the directory is unmounted and no process has
files open in it. With --restore the directory stays mounted for as long as it is in use.`,
		Example: `  everpage mount --overlay /var/lib/everpage-clones/test/data --at /var/lib/everpage-clones/test/mnt`,
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if o.Overlay == "" || o.Mountpoint == "" {
				return usageError{errors.New("--overlay and --at are required")}
			}
			var err error
			if o.Owner, o.Group, err = serverUser(account, o.Overlay); err != nil {
				return usageError{err}
			}
			o.Log = slog.New(slog.NewTextHandler(os.Stderr, nil))
			return runMount(cmd.Context(), g, cmd.Flags(), o)
		},
	}
	f := c.Flags()
	f.StringVar(&o.Overlay, "overlay", "", "`directory` that stores what the server writes")
	f.StringVar(&o.Mountpoint, "at", "", "existing `directory` to use as the mount point")
	f.StringVar(&account, "user", "", "`account` that runs the server (default: the owner of the overlay)")
	f.BoolVar(&o.Restore, "restore", false, "the mount point is a directory of the server's account, from \"everpage restore --mount\"")
	commandLineOnly(f, "restore")
	values.SpanVar(f, &o.Wait, "wait", pageWaitUsage+"; the overlay can override the default")
	return c
}

func runMount(ctx context.Context, g *globals, flags *pflag.FlagSet, o fusefs.Options) error {
	adaptMemoryLimit(mountMemory)
	from, err := overlay.ReadOrigin(o.Overlay)
	if err != nil {
		return err
	}
	if from.Wait != nil && (from.Registration != nil || !flags.Changed("wait")) {
		o.Wait = *from.Wait
	}
	source, err := clone.SourceOf(o.Overlay, from)
	if err != nil {
		return err
	}
	var client *pageapi.Client
	if flags.Changed("server") && len(source.Nodes) == 0 && from.Mode().Syncs() { // the others know better than their supervisor's environment
		client, err = g.client()
	} else {
		client, err = clientOf(source.Servers(), source.Access)
	}
	if err != nil {
		return err
	}
	defer client.Close()
	defer source.Follow(ctx, client, o.Overlay)()
	hydrate := make(chan os.Signal, 1)
	signal.Notify(hydrate, syscall.SIGUSR1)
	defer signal.Stop(hydrate)
	options := mountserver.Options{Options: o, Origin: from, Client: client, Hydrate: hydrate, Output: os.Stdout, TuneThreads: mayTuneThreads()}
	if dialer, err := source.Access.Dialer(); err == nil && dialer.Own != nil {
		options.Certificate = func() *x509.Certificate { return dialer.Own().Leaf() }
		options.CertificateFile = source.Access.TLS.Certificate
	}
	return mountserver.Run(ctx, options)
}

// serverUser is an account by its name, its number or UID:GID, or the owner of a directory.
func serverUser(account, dir string) (uid, gid int, err error) {
	if account == "" {
		info, err := os.Stat(dir)
		if err != nil {
			return 0, 0, err
		}
		st := info.Sys().(*syscall.Stat_t)
		return int(st.Uid), int(st.Gid), nil
	}
	if _, err := fmt.Sscanf(account, "%d:%d", &uid, &gid); err == nil {
		return uid, gid, nil
	}
	u, err := user.Lookup(account)
	if err != nil {
		if u, err = user.LookupId(account); err != nil {
			return 0, 0, fmt.Errorf("invalid --user: account %q does not exist", account)
		}
	}
	if uid, err = strconv.Atoi(u.Uid); err == nil {
		gid, err = strconv.Atoi(u.Gid)
	}
	return uid, gid, err
}
