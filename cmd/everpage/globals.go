package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"everpage/cluster/link"
	"everpage/cmd/everpage/internal/call"
	"everpage/cmd/everpage/internal/fromstore"
	"everpage/cmd/everpage/internal/pathflag"
	"everpage/cmd/internal/hint"
	"everpage/cmd/internal/sources"
	"everpage/cmd/internal/values"
	"everpage/cmd/node"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// globals are the flags that every command has.
type globals struct {
	server  string
	source  string
	output  string
	quiet   bool
	timeout time.Duration
	config  string
	access  link.Access

	branch       string // the name that --branch has, if any
	wholeCluster bool   // the command is not about one source, so only the command line can set source

	file  map[string]fileValue // what config contains
	typed map[string]bool      // the flags of the command line

	others *otherSources     // nil unless the command is about the implied source
	backup *fromstore.Backup // with --from-store, it takes the place of the cluster
	task   fromstore.Task    // of restore --from-store
}

// fromEnv returns the variable of a flag, and its value in the environment.
func fromEnv(flag string) (env, value string, ok bool) {
	env = "EVERPAGE_" + strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))
	value, ok = os.LookupEnv(env)
	return env, value, ok
}

func (g *globals) flags(f *pflag.FlagSet) {
	f.StringVar(&g.server, "server", node.Defaults().Listen, "`HOST:PORT` of the node to connect to; separate several with commas")
	f.StringVar(&g.source, "source", "", "`name` of the source to use (default: the source named default, or the only one)")
	f.StringVarP(&g.output, "output", "o", "table", "output `format`: table or json; changes, diff and row history also have csv")
	f.BoolVar(&g.quiet, "quiet", false, "do not report progress")
	g.timeout = 10 * time.Second
	values.SpanVar(f, &g.timeout, "timeout", "maximum `duration` of a read or other short request")
	f.StringVar(&g.access.TLS.Certificate, "tls-cert", "", "`file` with the client certificate; not needed for a node on this machine")
	f.StringVar(&g.access.TLS.Key, "tls-key", "", "`file` with the private key (default: the file of --tls-cert)")
	f.StringVar(&g.access.TLS.Authority, "tls-ca", "", "`file` with the trusted certificate authorities (default: the file of --tls-cert)")
	f.BoolVar(&g.access.Insecure, "insecure", false, "disable TLS and authentication; anyone on the network can then read and change everything")
	f.StringVar(&g.config, "config", "", "YAML configuration `file` whose keys are flag names")
}

// complete fills the flags that were not given from the environment, then from the YAML file.
func (g *globals) complete(cmd *cobra.Command) error {
	if v, ok := os.LookupEnv("EVERPAGE_CONFIG"); ok && !cmd.Flags().Changed("config") {
		g.config = v
	}
	if g.config == "" {
		g.config = g.primaryConfig(cmd)
	}
	var err error
	if g.config, err = pathflag.Expand(g.config, cmd.ErrOrStderr()); err != nil {
		return usageError{err}
	}
	file, err := readConfig(g.config)
	if err != nil {
		return usageError{err}
	}
	g.useNodeFile(cmd, file)
	g.wholeCluster = !hint.TakesSource(cmd.CommandPath())
	var errs []error
	typed := map[string]bool{}
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		typed[f.Name] = f.Changed
		source, err := g.fill(cmd.Flags(), f, file)
		if err == nil {
			err = errors.Join(checkEmpty(f), pathflag.ExpandFlag(f, unguarded(f.Value), cmd.ErrOrStderr()))
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", source, err))
		}
		errs = append(errs, checkRepeated(cmd, f))
	})
	g.file, g.typed = file, typed
	for name := range file {
		if _, own := typed[name]; !own && !knownFlag(cmd.Root(), name) {
			errs = append(errs, unknownKey(cmd, g.config, name))
		}
	}
	for _, file := range []*string{&g.access.TLS.Certificate, &g.access.TLS.Key, &g.access.TLS.Authority} {
		if *file != "" { // clones read them later, from another directory
			if path, err := filepath.Abs(*file); err == nil {
				*file = path
			}
		}
	}
	switch csv := cmd.Annotations[csvAnnotation] != ""; {
	case g.output == "table", g.output == "json", g.output == "csv" && csv:
	case csv:
		errs = append(errs, fmt.Errorf("invalid output format %q: use table, json or csv", g.output))
	default:
		errs = append(errs, fmt.Errorf("invalid output format %q: use table or json", g.output))
	}
	errs = append(errs, g.selectBranch(cmd), g.checkSource(cmd))
	if g.timeout <= 0 {
		errs = append(errs, errors.New("--timeout must be greater than 0"))
	}
	if err := errors.Join(errs...); err != nil {
		return usageError{err}
	}
	return nil
}

// fill sets a flag that the command line does not have, and returns where its value comes from.
func (g *globals) fill(flags *pflag.FlagSet, f *pflag.Flag, file map[string]fileValue) (source string, err error) {
	if f.Changed || !isReadFromFile(f) || (f.Name == "source" && g.wholeCluster) {
		return "--" + f.Name, nil
	}
	if env, v, ok := fromEnv(f.Name); ok {
		return "environment " + env, flags.Set(f.Name, v)
	}
	items, ok := file[f.Name]
	if !ok {
		return "", nil
	}
	if _, list := f.Value.(pflag.SliceValue); !list || len(items) == 0 {
		if len(items) > 1 && f.Name != "server" {
			err = errors.New("takes one value, not a list")
		}
		items = fileValue{strings.Join(items, ",")}
	}
	for _, item := range items {
		err = errors.Join(err, flags.Set(f.Name, item))
	}
	return g.config + ": " + f.Name, err
}

// knownFlag tells whether any command has the flag: one file may serve several commands.
func knownFlag(c *cobra.Command, name string) bool {
	owners, _ := commandsWith(c, name)
	return len(owners) > 0
}

// client connects to the cluster; the caller closes it.
func (g *globals) client() (*pageapi.Client, error) {
	if g.backup != nil {
		return g.backup.Client(g.source)
	}
	servers := strings.Split(g.server, ",")
	for i, s := range servers {
		s = strings.TrimSpace(s)
		servers[i] = s
		_, port, err := net.SplitHostPort(s)
		if n, perr := strconv.ParseUint(port, 10, 16); s != "" && (err != nil || perr != nil || n == 0) {
			return nil, usageError{fmt.Errorf("invalid --server address %q: use HOST:PORT, such as 127.0.0.1:5430, and separate several with commas", s)}
		}
	}
	c, err := clientOf(servers, g.access)
	if err != nil {
		return nil, err
	}
	if g.source == "" && g.others != nil {
		g.others.start()
	}
	c.UseSource(g.source)
	if g.source == "" && g.wholeCluster {
		c.UseSource(pageapi.DefaultSource) // see sources.ReachCluster
	}
	return c, nil
}

// accessFlags are the flags by which another command reaches the cluster as this one does.
func (g *globals) accessFlags() (flags string) {
	for _, f := range []struct{ name, file string }{{"tls-cert", g.access.TLS.Certificate}, {"tls-key", g.access.TLS.Key}, {"tls-ca", g.access.TLS.Authority}} {
		if f.file != "" {
			flags += " --" + f.name + " " + hint.Quote(f.file)
		}
	}
	if g.access.Insecure {
		flags += " --insecure"
	}
	return flags
}

func clientOf(servers []string, access link.Access) (*pageapi.Client, error) {
	dialer, err := access.Dialer()
	if err != nil {
		return nil, usageError{fmt.Errorf("--tls-cert: %w", err)}
	}
	return pageapi.NewClientWith(servers, dialer)
}

// connected returns the RunE of a command that needs a client, and may take longer than --timeout.
func (g *globals) connected(fn func(*cobra.Command, []string, *pageapi.Client) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		c, err := g.client()
		if err != nil {
			return err
		}
		defer c.Close()
		return fn(cmd, args, c)
	}
}

// withClient runs fn with a client and a context that ends after --timeout.
func (g *globals) withClient(ctx context.Context, fn func(context.Context, *pageapi.Client) error) error {
	c, err := g.client()
	if err != nil {
		return err
	}
	defer c.Close()
	ctx, cancel := context.WithTimeout(ctx, g.timeout)
	defer cancel()
	if g.source == "" && g.wholeCluster {
		if _, _, err := sources.ReachCluster(ctx, c); err != nil {
			return err
		}
	}
	return fn(ctx, c)
}

// callAdmin is call.Admin with a client of its own, within --timeout.
func callAdmin[Req, Resp any](ctx context.Context, g *globals, method call.Method[pb.AdminServiceClient, Req, Resp], req *Req) (resp *Resp, err error) {
	err = g.withClient(ctx, func(ctx context.Context, c *pageapi.Client) (err error) {
		resp, err = call.Admin(ctx, c, method, req)
		return err
	})
	return resp, err
}

// callBackup is the same for call.Backup.
func callBackup[Req, Resp any](ctx context.Context, g *globals, method call.Method[pb.BackupServiceClient, Req, Resp], req *Req) (resp *Resp, err error) {
	err = g.withClient(ctx, func(ctx context.Context, c *pageapi.Client) (err error) {
		resp, err = call.Backup(ctx, c, method, req)
		return err
	})
	return resp, err
}

// ofCluster returns a copy that selects no source.
func (g *globals) ofCluster() *globals {
	of := *g
	of.source, of.wholeCluster, of.others = "", true, nil
	return &of
}

// print writes v as JSON, or calls table.
func (g *globals) print(w io.Writer, v any, table func(w io.Writer) error) error {
	if g.output == "json" {
		e := json.NewEncoder(w)
		e.SetIndent("", "  ")
		return e.Encode(pg.ValidText(v))
	}
	return table(w)
}

// printf writes v as JSON, or a formatted text.
func (g *globals) printf(w io.Writer, v any, format string, args ...any) error {
	return g.print(w, v, func(w io.Writer) error {
		_, err := fmt.Fprintf(w, format, args...)
		return err
	})
}

// columns writes rows in aligned columns.
func columns(w io.Writer, rows ...[]string) error {
	b := bufio.NewWriter(w) // a tabwriter writes each cell by itself
	t := tabwriter.NewWriter(b, 0, 0, 2, ' ', 0)
	for _, r := range rows {
		fmt.Fprintln(t, strings.Join(r, "\t"))
	}
	return errors.Join(t.Flush(), b.Flush())
}

// count writes a number with its noun: "1 fault", "2 faults".
func count(n int, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprint(n, " ", noun)
}
