package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"everpage/cluster/link"
	"everpage/cmd/internal/values"
	"everpage/cmd/node"
)

// part is something that serve runs beside its node.
type part struct {
	name    string // in --only, and in the name of its unit
	setting string // that asks for it
	clones  bool   // it starts clones, which must not run under the node's account
	run     func(ctx context.Context, local *globals) error
}

// partFlags configure the parts.
type partFlags struct {
	command     *cobra.Command // serve, whose flags the console passes on
	sql         string
	endpoint    sqlFlags
	console     consoleFlags
	proveEvery  time.Duration
	verifyEvery time.Duration
	delegateTo  string
	only        string
}

func (p *partFlags) flags(serve *cobra.Command) {
	p.command = serve
	f := serve.Flags()
	f.StringVar(&p.sql, "sql", "", "also run the SQL endpoint (see \"everpage sql\") on this `host:port`")
	p.endpoint.serveFlags(f)
	p.console.flags(f)
	values.SpanVar(f, &p.proveEvery, "prove-every", "run \"everpage prove\" for each source once in this `duration` (default: never)")
	values.SpanVar(f, &p.verifyEvery, "verify-every", "run \"everpage verify\" for each source once in this `duration` (default: never)")
	f.StringVar(&p.delegateTo, "delegate-to", "", "for service units: `directory` in which to create a file for each part that needs root, instead of refusing to start")
	f.StringVar(&p.only, "only", "", "for service units: run no node, but only this `part` of the settings: sql, console or checks")
	commandLineOnly(f, "delegate-to", "only")
}

func (p *partFlags) check(c node.Config) error {
	switch {
	case p.endpoint.key != "" && p.endpoint.cert == "":
		return errors.New("--sql-tls-key requires --sql-tls-cert")
	case p.proveEvery < 0 || p.verifyEvery < 0:
		return errors.New("--prove-every and --verify-every must not be negative")
	case p.verifyEvery > 0 && c.Store == "":
		return errors.New("--verify-every requires --store")
	}
	return nil
}

// parts returns those that the settings ask for.
func (p *partFlags) parts(log *slog.Logger) (list []part) {
	if p.sql != "" {
		list = append(list, part{name: "sql", setting: "--sql", clones: true, run: p.runSQL})
	}
	if p.console.listen != "" {
		list = append(list, part{name: "console", setting: "--console-listen", clones: true, run: p.runConsole})
	}
	checks := func(ctx context.Context, local *globals) error { return p.runChecks(ctx, local, log) }
	if p.proveEvery > 0 {
		list = append(list, part{name: "checks", setting: "--prove-every", clones: true, run: checks})
	} else if p.verifyEvery > 0 {
		list = append(list, part{name: "checks", setting: "--verify-every", run: checks})
	}
	return list
}

func (p *partFlags) runSQL(ctx context.Context, local *globals) error {
	if err := p.endpoint.serve(ctx, local, p.sql); err != nil {
		return fmt.Errorf("--sql: %w", err)
	}
	return nil
}

func (p *partFlags) runConsole(ctx context.Context, local *globals) error {
	site, err := p.console.open(os.Stderr)
	if err != nil {
		return err
	}
	defer site.Close()
	return serveConsoleOfNode(ctx, p.command, local, site, p.sql)
}

func (p *partFlags) runChecks(ctx context.Context, local *globals, log *slog.Logger) error {
	c := checker{node: local, clones: p.endpoint.cloneFlags}
	var running sync.WaitGroup
	for _, check := range []recurringCheck{
		{every: p.proveEvery, log: log.With("check", "prove"), sources: local.sources, last: c.lastProof, run: c.prove},
		{every: p.verifyEvery, log: log.With("check", "verify"), sources: local.sources, last: c.lastVerification, run: c.verify},
	} {
		if check.every > 0 {
			running.Go(func() { check.repeat(ctx) })
		}
	}
	running.Wait()
	return nil
}

// divide decides which parts run in the node's process, and which are left to units that run as root.
func (p *partFlags) divide(parts []part, isRoot bool) (own, delegated []part, err error) {
	for _, one := range parts {
		switch {
		case !one.clones || isRoot || p.endpoint.like.NodeAccount:
			own = append(own, one)
		case p.delegateTo != "":
			delegated = append(delegated, one)
		default:
			command := map[string]string{"sql": "sql", "console": "console", "checks": "prove"}[one.name]
			return nil, nil, fmt.Errorf(`%s: clones must not run under the node's account; run "everpage %s" under another account, `+
				"run the node as root, or accept the risk with --allow-node-account, or for all commands of this shell with: export EVERPAGE_ALLOW_NODE_ACCOUNT=true",
				one.setting, command)
		}
	}
	return own, delegated, nil
}

// runWithNode runs a node and its parts. At a shutdown the parts end first, since the servers of branches need the node for that.
func (p *partFlags) runWithNode(ctx context.Context, g *globals, c node.Config) error {
	own, delegated, err := p.divide(p.parts(c.Logger), os.Geteuid() == 0)
	if err != nil {
		return usageError{err}
	}
	local, err := g.ofLocalNode(c.Listen)
	if err != nil {
		return err
	}
	if err := requestUnits(p.delegateTo, delegated); err != nil {
		return err
	}
	var partsRunning sync.Mutex
	nodeCtx, stopNode := context.WithCancel(context.WithoutCancel(ctx))
	defer stopNode()
	defer context.AfterFunc(ctx, func() {
		partsRunning.Lock()
		defer partsRunning.Unlock()
		stopNode()
	})()
	return node.Run(nodeCtx, c, func(running context.Context, n node.Running) error {
		partsRunning.Lock()
		defer partsRunning.Unlock()
		running, stopParts := context.WithCancel(running)
		defer stopParts()
		defer context.AfterFunc(ctx, stopParts)()
		p.endpoint.node = &n
		all, ctx := errgroup.WithContext(running)
		all.Go(func() error { return tellSystemd(ctx, n) })
		for _, one := range own {
			all.Go(func() error { return one.run(ctx, local) })
		}
		for _, one := range delegated {
			all.Go(func() error { return watchUnit(ctx, n, local.server, one) })
		}
		return all.Wait()
	})
}

// runAlone runs the part of --only, for a node in another process.
func (p *partFlags) runAlone(ctx context.Context, g *globals, c node.Config) error {
	local, err := g.ofLocalNode(c.Listen)
	if err != nil {
		return err
	}
	if p.endpoint.cert == "" { // the endpoint presents an organization's certificate of the node, as it does in its process
		p.endpoint.cert, p.endpoint.key = g.access.TLS.Certificate, g.access.TLS.Key
	}
	for _, one := range p.parts(c.Logger) {
		if one.name == p.only {
			return runAsUnit(ctx, local, one)
		}
	}
	return usageError{fmt.Errorf("--only: the settings have no part %q; sql requires --sql, console requires --console-listen, "+
		"and checks requires --prove-every or --verify-every", p.only)}
}

// ofLocalNode returns a copy that connects to the node that listens at an address on this machine.
func (g *globals) ofLocalNode(listen string) (*globals, error) {
	host, port, err := net.SplitHostPort(cmp.Or(listen, node.Defaults().Listen))
	if err != nil {
		return nil, usageError{fmt.Errorf("--listen %s: %w", listen, err)}
	}
	if host == "" || net.ParseIP(host).IsUnspecified() {
		host = "127.0.0.1"
	}
	local := *g
	local.server = net.JoinHostPort(host, port)
	local.access = link.Access{} // the node's own certificate is for others
	return &local, nil
}
