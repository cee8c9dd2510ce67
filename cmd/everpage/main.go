// Command everpage is the page server and everything that talks to it. This package is the only place that knows flags, environment and signals.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"runtime"
	"syscall"

	"github.com/spf13/cobra"

	"everpage/cmd/compute/clone"
	"everpage/cmd/compute/restore"
	"everpage/cmd/node"
	"everpage/cmd/rows/rescue"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// The exit codes of every command.
const (
	exitOK          = 0
	exitFailed      = 1
	exitUsage       = 2
	exitNotFound    = 3
	exitOutOfWindow = 4
	exitUnreachable = 5
	exitVerify      = 6
	exitConflict    = 7
)

// verifyError says that a verification found something.
type verifyError struct{ error }

// conflictError says that later changes conflict with the requested one, and that nothing was written.
type conflictError struct{ error }

func main() {
	if status, ran := clone.RunSandbox(os.Args, signal.Notify); ran {
		os.Exit(status)
	}
	startFast()
	os.Exit(run(os.Args[1:]))
}

func run(args []string) int {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, stop) // a second Ctrl-C kills
	g := &globals{}
	root := g.newRoot()
	root.SetArgs(args)
	if stopsOnHangup(root, args) {
		var release context.CancelFunc
		ctx, release = signal.NotifyContext(ctx, syscall.SIGHUP) // a closing terminal sends it twice, so a second one does not kill
		defer release()
	}
	command, err := root.ExecuteContextC(ctx)
	if err == nil {
		return exitOK
	}
	err = ended(ctx, err)
	err = g.suggestTime(ctx, command, err)
	fmt.Fprintln(os.Stderr, "everpage:", g.hint(err.Error()))
	code := exitCode(err)
	if command.CommandPath() == "everpage wal fetch" {
		code = fetchExitCode(err)
	}
	if code == exitUsage {
		fmt.Fprintf(os.Stderr, "Try \"%s --help\" for more information.\n", command.CommandPath())
	}
	return code
}

// stopsOnHangup reports whether SIGHUP stops the command as SIGTERM does. It does not under nohup, and "primary" reloads.
func stopsOnHangup(root *cobra.Command, args []string) bool {
	command, _, err := root.Find(args)
	return err == nil && command.CommandPath() != "everpage primary" && !signal.Ignored(syscall.SIGHUP)
}

// ended is why a command ended: a call that Ctrl-C took back looks as if no node had answered.
func ended(ctx context.Context, err error) error {
	if ctx.Err() != nil && (errors.Is(err, context.Canceled) || pageapi.CodeOf(err) == pageapi.Unavailable) {
		return errors.New("interrupted")
	}
	return err
}

func exitCode(err error) int {
	if _, ok := errors.AsType[usageError](err); ok {
		return exitUsage
	}
	if _, ok := errors.AsType[restore.UsageError](err); ok {
		return exitUsage
	}
	if _, ok := errors.AsType[verifyError](err); ok {
		return exitVerify
	}
	if _, ok := errors.AsType[conflictError](err); ok {
		return exitConflict
	}
	if _, ok := errors.AsType[*clone.NotFoundError](err); ok {
		return exitNotFound
	}
	if _, ok := errors.AsType[*rescue.NotFoundError](err); ok {
		return exitNotFound
	}
	switch pageapi.CodeOf(err) {
	case pageapi.Invalid:
		return exitUsage
	case pageapi.NotFound:
		return exitNotFound
	case pageapi.OutOfWindow:
		return exitOutOfWindow
	case pageapi.Unavailable:
		return exitUnreachable
	}
	return exitFailed
}

func newRoot() *cobra.Command { return new(globals).newRoot() }

func (g *globals) newRoot() *cobra.Command {
	root := &cobra.Command{
		Use:   "everpage",
		Short: "Every page of your PostgreSQL, at every LSN",
		Long: `Everpage is a page server for unmodified PostgreSQL ` + pg.MajorRange() + `. A database lives on its nodes,
needs only a small disk, and fails over by itself. The nodes keep every version of every page, so
they also undo accidents, make branches and keep a backup. For those, a primary can stay as it is.

Nodes and restores require Linux. So does all that starts a server, such as undo, diff, rescue,
import, branches and clones; it also needs the primary's major version of PostgreSQL. The other
commands run on macOS too.

To try Everpage without root, let clones run under the node's account:
export EVERPAGE_ALLOW_NODE_ACCOUNT=true`,
		Example: `  # Start a node. Then run a new database on it, or attach a primary that you have
  everpage serve --data everpage-data --store file:///srv/backup --sql 127.0.0.1:5433
  everpage primary /srv/db --disk 1GB --create --advertise 127.0.0.1:5432
  everpage attach 'postgresql://replicator@db.example/postgres' --wait

  # After an accident: find the transaction, and undo it
  everpage changes
  everpage undo 4711 --into 'host=db.example user=postgres dbname=shop' --apply

  # Work on a writable copy
  everpage branch create dev
  everpage branch exec dev -- psql`,
		Version:       node.Version(),
		SilenceErrors: true,
		SilenceUsage:  true,
		PersistentPreRunE: func(cmd *cobra.Command, _ []string) error {
			if err := checkPlatform(cmd, runtime.GOOS); err != nil {
				return err
			}
			return g.complete(cmd)
		},
	}
	root.SetFlagErrorFunc(flagError)
	g.flags(root.PersistentFlags())
	_ = root.RegisterFlagCompletionFunc("source", g.completeSource) // it fails only for an unknown flag
	addCommands(root, g)
	g.noteImpliedSource(root)
	g.acceptBranch(root)
	g.acceptFromStore(root)
	acceptAliases(root)
	explainUsage(root)
	guardFlags(root)
	return root
}
