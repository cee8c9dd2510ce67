package main

import (
	"context"
	"io"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"everpage/cmd/console"
	"everpage/cmd/internal/hint"
	"everpage/pageapi"
)

func newConsole(g *globals) *cobra.Command {
	var port uint16
	sql := branchFlags{globals: g}
	c := &cobra.Command{
		Use:   "console",
		Short: "Open a web console for status, history, changes and pages",
		Long: `Serve the web console on this machine, and print a link to it. The link can be used once and expires
after one minute.

The console shows the same information as the commands status, info, doctor, lsn, changes, wal
stats, rel, du and page. It queries the cluster with your privileges, and never writes to the
primary. It can create a clone on this machine, as "everpage clone create" does, and offer the
script of "everpage undo" for download. Press Ctrl-C to stop the console; clones that you created
keep running.

If the cluster has several sources, the page lists them and lets you select one. --source sets the
one that is selected first.

To use a browser on another machine, choose a port with --port and forward it with ssh.`,
		Example: `  everpage console
  everpage console --port 8430     # on the other machine: ssh -L 8430:127.0.0.1:8430 HOST`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := g.withClient(cmd.Context(), func(ctx context.Context, c *pageapi.Client) error {
				_, err := severalSources(ctx, c) // an error is better here than in the browser; a broken source is none
				return err
			}); err != nil {
				return err
			}
			if err := sql.resolveEndpoint(); err != nil {
				return err
			}
			if f := cmd.Flag("allow-node-account"); f.Changed { // for the views that start clones
				_ = os.Setenv("EVERPAGE_ALLOW_NODE_ACCOUNT", f.Value.String()) // it fails only for an invalid name
			}
			if f := cmd.Flag("allow-no-sandbox"); f.Changed {
				_ = os.Setenv("EVERPAGE_ALLOW_NO_SANDBOX", f.Value.String())
			}
			l, err := net.Listen("tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(int(port))))
			if err != nil {
				return err
			}
			flags := g.accessFlags()
			if f := cmd.Flag("server"); f.Changed || f.Value.String() != f.DefValue { // another shell may lack EVERPAGE_SERVER
				flags = " --server " + hint.Quote(g.server) + flags
			}
			return console.Serve(cmd.Context(), l, g.asker(cmd), console.Access{Flags: flags, Endpoint: sql.endpoint}, func(link string) error {
				v := struct {
					Link string `json:"link"`
				}{link}
				return g.printf(cmd.OutOrStdout(), v, "Open this link within one minute. It can be used only once:\n\n  %s\n\nPress Ctrl-C to stop the console.\n", link)
			})
		},
	}
	c.Flags().Uint16Var(&port, "port", 0, "`port` to listen on (default: any free port)")
	c.Flags().Bool("allow-node-account", false, nodeAccountUsage)
	c.Flags().Bool("allow-no-sandbox", false, noSandboxUsage)
	sql.endpointFlag(c)
	return c
}

// deniedView is an error of a command that the user has no right to.
type deniedView struct{ error }

// Unwrap lets the console know it.
func (e *deniedView) Unwrap() []error { return []error{e.error, console.ErrDenied} }

// asker runs other commands as if they had been typed with the global flags of this one. They may name another source.
func (g *globals) asker(cmd *cobra.Command) console.Ask {
	var same []string
	cmd.InheritedFlags().VisitAll(func(f *pflag.Flag) {
		if f.Changed && f.Name != "output" && f.Name != "source" {
			same = append(same, "--"+f.Name+"="+f.Value.String())
		}
	})
	return func(ctx context.Context, w io.Writer, args ...string) error {
		if g.source != "" && !slices.ContainsFunc(args, func(a string) bool { return strings.HasPrefix(a, "--source=") }) {
			args = append([]string{"--source=" + g.source}, args...)
		}
		root := newRoot()
		root.SetOut(w)
		root.SetErr(io.Discard)
		root.SetArgs(append(append([]string{"--output=json", "--quiet"}, same...), args...))
		err := root.ExecuteContext(ctx)
		if pageapi.CodeOf(err) == pageapi.Denied {
			return &deniedView{err}
		}
		return ended(ctx, err)
	}
}
