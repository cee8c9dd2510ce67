package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"everpage/cmd/compute/clone"
	"everpage/pageapi"
)

// cloneFlags say what all clones that a command makes have in common.
type cloneFlags struct {
	home      string
	like      clone.Request
	noSandbox bool
}

func (c *cloneFlags) flags(f *pflag.FlagSet) {
	f.StringVar(&c.home, "clones", defaultClones(), "`directory` that holds the clones")
	f.StringVar(&c.like.User, "user", "", "operating system `account` that runs the clones, when root runs this command (default: postgres)")
	f.StringVar(&c.like.Bin, "pg-bin", "", "`directory` of the PostgreSQL executables (default: located by major version)")
	f.StringSliceVar(&c.like.Without, "without", nil, "preloaded `libraries` of the primary that the clones do not load")
	f.BoolVar(&c.like.Network, "allow-network", false, "allow the clones to connect to other servers, for example through foreign tables")
	f.StringArrayVar(&c.like.Allowed.Read, "allow-read", nil, "`path` that the clones may read, for example for file_fdw (can be repeated)")
	f.BoolVar(&c.like.NodeAccount, "allow-node-account", false, nodeAccountUsage)
	f.BoolVar(&c.noSandbox, "allow-no-sandbox", false, noSandboxUsage)
}

const noSandboxUsage = "run clones even if this machine can isolate them neither by namespaces nor by seccomp and Landlock; they can then reach the network"

const nodeAccountUsage = "allow a clone to run under the node's operating system account; its superusers can then read and change the node's files"

// connect returns a client, which the caller closes, and a pool that makes clones of its source.
func (c *cloneFlags) connect(g *globals) (*pageapi.Client, *clone.Pool, error) {
	home, err := filepath.Abs(c.home)
	if err != nil {
		return nil, nil, err
	}
	program, err := os.Executable()
	if err != nil {
		return nil, nil, err
	}
	like := c.like
	like.Servers, like.Access, like.Lease = strings.Split(g.server, ","), g.access, cloneLease
	if c.noSandbox {
		like.Isolation = clone.SandboxOptional
	}
	client, err := g.client()
	return client, &clone.Pool{Home: clone.Home(home), Supervisor: clone.NewClient(clone.Home(home), program), Pages: client, Like: like}, err
}

// cloneLease is how long the page server keeps a clone's pages while the clone's machine is away.
const cloneLease = 7 * 24 * time.Hour

// warnOfLacks says what this machine lacks for clones, before an accident makes that urgent.
func warnOfLacks(ctx context.Context, w io.Writer) {
	for _, lack := range clone.Lacks(ctx) {
		fmt.Fprintf(w, "warning: this machine: %s (%s)\n", lack.Effect, lack.Cause)
	}
}
