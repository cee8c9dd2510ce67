package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"everpage/cluster/pki"
	"everpage/cmd/console"
	"everpage/cmd/internal/hint"
	"everpage/pageapi"
)

func newConsole(g *globals) *cobra.Command {
	var port uint16
	var web consoleFlags
	var onlyLink bool
	sql := branchFlags{globals: g}
	c := &cobra.Command{
		Use:   "console",
		Short: "Open a web console for status, history, changes and pages",
		Long: `Serve the web console on this machine, and print a link to it. The link can be used once and expires
after one minute.

The console shows the same information as the commands status, info, doctor, shard, lsn, changes,
wal stats, rel, du and page. It queries the cluster with your privileges, and never writes to the
primary. It can create a clone on this machine, as "everpage clone create" does, and offer the
script of "everpage undo" for download. Press Ctrl-C to stop the console; clones that you created
keep running.

If the cluster has several sources, the page lists them and lets you select one. --source sets the
one that is selected first.

To use a browser on another machine, choose a port with --port and forward it with ssh.

With --console-listen, here or in "everpage serve", the console is permanent and can use any
address. Root and the console's account get further links with "everpage console --link". Each link
signs one browser in for 12 hours, with the console's privileges.`,
		Example: `  everpage console
  everpage console --port 8430     # on the other machine: ssh -L 8430:127.0.0.1:8430 HOST
  everpage console --console-listen 10.0.0.5:8430 --console-tls-cert console.pem
  everpage console --link          # sign in to the console that is already running`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if onlyLink {
				link, err := console.NewLink(cmd.Context(), web.listen)
				if err != nil {
					return err
				}
				return g.printLink(cmd, link, "")
			}
			if port != 0 && web.listen != "" {
				return usageError{errors.New("--port and --console-listen cannot be used together; to ignore a configured address, add --console-listen=")}
			}
			if err := g.withClient(cmd.Context(), func(ctx context.Context, c *pageapi.Client) error {
				_, err := severalSources(ctx, c) // an error is better here than in the browser; a broken source is none
				return err
			}); err != nil {
				return err
			}
			if err := sql.resolveEndpoint(); err != nil {
				return err
			}
			site, err := web.openOrLoopback(cmd.ErrOrStderr(), port)
			if err != nil {
				return err
			}
			access := console.Access{Flags: g.consoleCommandFlags(cmd), Endpoint: sql.endpoint}
			return console.Serve(cmd.Context(), site, g.asker(cmd), access, func(link string) error {
				return g.printLink(cmd, link, "\nPress Ctrl-C to stop the console.\n")
			})
		},
	}
	c.Flags().Uint16Var(&port, "port", 0, "`port` to listen on, on 127.0.0.1 (default: any free port)")
	c.Flags().BoolVar(&onlyLink, "link", false, "print a new link to the console that runs on this machine with --console-listen, and exit")
	commandLineOnly(c.Flags(), "link")
	c.Flags().Bool("allow-node-account", false, nodeAccountUsage)
	c.Flags().Bool("allow-no-sandbox", false, noSandboxUsage)
	web.flags(c.Flags())
	sql.endpointFlag(c)
	return c
}

func (g *globals) printLink(cmd *cobra.Command, link, footer string) error {
	v := struct {
		Link string `json:"link"`
	}{link}
	return g.printf(cmd.OutOrStdout(), v, "Open this link within one minute. It can be used only once:\n\n  %s\n%s", link, footer)
}

// consoleCommandFlags are the flags that the page adds to the commands that it shows.
func (g *globals) consoleCommandFlags(cmd *cobra.Command) string {
	server := cmd.Flag("server")
	if server.Changed || g.server != server.DefValue { // another shell may lack EVERPAGE_SERVER
		return " --server " + hint.Quote(g.server) + g.accessFlags()
	}
	return g.accessFlags()
}

// consoleFlags configure a permanent console. The commands console and serve spell them alike.
type consoleFlags struct {
	listen    string
	cert, key string
	hosts     []string
}

func (c *consoleFlags) flags(f *pflag.FlagSet) {
	f.StringVar(&c.listen, "console-listen", "", "`host:port` of a permanent web console; sign in with \"everpage console --link\"")
	f.StringVar(&c.cert, "console-tls-cert", "", "with --console-listen: PEM `file` with the certificate presented to browsers (default: no TLS)")
	f.StringVar(&c.key, "console-tls-key", "", "with --console-listen: PEM `file` with the private key (default: the file of --console-tls-cert)")
	f.StringSliceVar(&c.hosts, "console-host", nil, "with --console-listen: further `addresses` that browsers may open, as HOST, HOST:PORT or a proxy's URL; links use the first")
}

// openOrLoopback opens the permanent console, or without an address for it, a temporary one.
func (c *consoleFlags) openOrLoopback(warnings io.Writer, port uint16) (console.Site, error) {
	if c.listen != "" {
		return c.open(warnings)
	}
	if c.cert != "" || c.key != "" || len(c.hosts) > 0 {
		fmt.Fprintln(warnings, "warning: --console-tls-cert, --console-tls-key and --console-host have no effect without --console-listen")
	}
	l, err := net.Listen("tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(int(port))))
	return console.Site{Listener: l}, err
}

// open listens on --console-listen.
func (c *consoleFlags) open(warnings io.Writer) (console.Site, error) {
	if _, _, err := net.SplitHostPort(c.listen); err != nil {
		return console.Site{}, usageError{fmt.Errorf("invalid --console-listen address %q: use HOST:PORT, such as 127.0.0.1:8430", c.listen)}
	}
	secure, err := c.tlsConfig()
	if err != nil {
		return console.Site{}, usageError{err}
	}
	site, err := console.Listen(c.listen, c.hosts, secure)
	switch {
	case errors.Is(err, console.ErrHost):
		return site, usageError{fmt.Errorf("--console-host: %w", err)}
	case errors.Is(err, syscall.EADDRINUSE):
		return site, fmt.Errorf("--console-listen: %w; if the console is already running, sign in with: everpage console --link", err)
	case err != nil:
		return site, fmt.Errorf("--console-listen: %w", err)
	}
	if secure == nil && !site.Listener.Addr().(*net.TCPAddr).IP.IsLoopback() {
		fmt.Fprintf(warnings, "warning: the console listens on %s without TLS, so whoever can watch its traffic can read rows and take over a login; "+
			"set --console-tls-cert unless browsers reach it only through loopback or a tunnel\n", c.listen)
	}
	return site, nil
}

// tlsConfig returns nil if there is no certificate. A renewed one is used without a restart.
func (c *consoleFlags) tlsConfig() (*tls.Config, error) {
	if c.cert == "" && c.key != "" {
		return nil, errors.New("--console-tls-key requires --console-tls-cert")
	}
	if c.cert == "" {
		return nil, nil
	}
	current, err := pki.Reloading(pki.Files{Certificate: c.cert, Key: cmp.Or(c.key, c.cert)}, loadKeyPair)
	if err != nil {
		return nil, fmt.Errorf("--console-tls-cert: %w", err)
	}
	return &tls.Config{GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return current(), nil }}, nil
}

// serveConsoleOfNode runs the console inside "everpage serve". g reaches that node, and sql is the address of its SQL
// endpoint, if it has one. No link is printed, because more people can read a node's log than may see rows.
func serveConsoleOfNode(ctx context.Context, serve *cobra.Command, g *globals, site console.Site, sql string) error {
	host, port, err := net.SplitHostPort(cmp.Or(sql, ":5433"))
	if err != nil {
		return usageError{fmt.Errorf("--sql: %w", err)}
	}
	if host == "" || net.ParseIP(host).IsUnspecified() {
		host = site.Hostname()
	}
	access := console.Access{Flags: g.consoleCommandFlags(serve), Endpoint: net.JoinHostPort(host, port)}
	if _, endpoint, ok := fromEnv("endpoint"); ok && endpoint != "" { // serve has no such flag, but the page's commands would override it
		access.Endpoint = endpoint
	}
	fmt.Fprintf(serve.ErrOrStderr(), "The console listens on %s. To sign in, run: %s\n", site.Listener.Addr(), site.LinkCommand())
	return console.Serve(ctx, site, g.asker(serve), access, nil)
}

// viewError is the error of a command, with the kind by which the console knows it.
type viewError struct {
	error
	kind error
}

func (e *viewError) Unwrap() []error { return []error{e.error, e.kind} }

// viewCloneFlags are the flags for clones that the command which runs a console passes on to its views.
var viewCloneFlags = []string{"clones", "user", "pg-bin", "without", "allow-read", "allow-network", "allow-node-account", "allow-no-sandbox"}

// viewSettings returns the values of the flags that views take from cmd. How to reach the cluster comes from g, because
// in serve the same flags describe the node itself.
func (g *globals) viewSettings(cmd *cobra.Command) map[string][]string {
	reach := map[string]string{"server": g.server, "tls-cert": g.access.TLS.Certificate, "tls-key": g.access.TLS.Key, "tls-ca": g.access.TLS.Authority}
	settings := map[string][]string{}
	global := cmd.InheritedFlags()
	cmd.Flags().Visit(func(f *pflag.Flag) {
		if global.Lookup(f.Name) == nil && !slices.Contains(viewCloneFlags, f.Name) {
			return
		}
		if list, ok := f.Value.(pflag.SliceValue); ok {
			settings[f.Name] = list.GetSlice()
		} else {
			settings[f.Name] = []string{f.Value.String()}
		}
	})
	for name, value := range reach {
		if f := cmd.Flag(name); value != f.DefValue || f.Changed {
			settings[name] = []string{value}
		}
	}
	delete(settings, "source")
	settings["output"] = []string{"json"}
	settings["quiet"] = []string{"true"}
	return settings
}

// asker runs other commands as if they had been typed with the settings of this one. They may name another source.
func (g *globals) asker(cmd *cobra.Command) console.Ask {
	settings := g.viewSettings(cmd)
	return func(ctx context.Context, w io.Writer, args ...string) error {
		root := newRoot()
		view, _, err := root.Find(args)
		if err != nil {
			return err
		}
		var flags []string
		for name, list := range settings {
			if view.Flag(name) == nil {
				continue
			}
			for _, value := range list {
				flags = append(flags, "--"+name+"="+value)
			}
		}
		if g.source != "" && !slices.ContainsFunc(args, func(a string) bool { return strings.HasPrefix(a, "--source=") }) {
			flags = append(flags, "--source="+g.source)
		}
		root.SetOut(w)
		root.SetErr(io.Discard)
		root.SetArgs(append(flags, args...))
		err = root.ExecuteContext(ctx)
		switch pageapi.CodeOf(err) {
		case pageapi.Denied:
			return &viewError{err, console.ErrDenied}
		case pageapi.OutOfWindow:
			return &viewError{err, console.ErrOutOfWindow}
		}
		return ended(ctx, err)
	}
}
