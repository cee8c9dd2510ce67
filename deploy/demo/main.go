// Command demo shows Everpage's main job on a PostgreSQL 15 of its own: an UPDATE without WHERE, good work after it,
// and then changes and undo. It fails unless the database ends up equal to one that had the good work only. It installs
// what it needs and leaves nothing running.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

func main() {
	binary := flag.String("binary", "bin/everpage", "the everpage binary")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()
	began := time.Now()
	d := &demo{ctx: ctx, binary: *binary}
	err := d.run()
	d.cleanUp()
	if err != nil {
		fmt.Fprintln(os.Stderr, "demo:", err)
		os.Exit(1)
	}
	fmt.Printf("\nThe demo took %.0f s, and has removed its servers and files. Continue with docs/production.md.\n",
		time.Since(began).Seconds())
}

type demo struct {
	ctx     context.Context
	binary  string
	cleanup []func() error

	primary *pgtest.Server
	cluster *nodetest.Cluster
	xid     string // of the accident
}

func (d *demo) run() error {
	for i, step := range story {
		fmt.Printf("\n\033[1m%d. %s\033[0m\n", i+1, step.title)
		began := time.Now()
		if err := step.run(d); err != nil {
			return err
		}
		fmt.Printf("  [%.1f s]\n", time.Since(began).Seconds())
	}
	return nil
}

func (d *demo) cleanUp() {
	for _, undo := range slices.Backward(d.cleanup) {
		if err := undo(); err != nil {
			fmt.Fprintln(os.Stderr, "demo: clean up:", err)
		}
	}
}

// startServers starts the primary, a node and the supervisor of its clones.
func (d *demo) startServers() error {
	binary, err := filepath.Abs(d.binary)
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "everpage-demo-")
	if err != nil {
		return err
	}
	d.cleanup = append(d.cleanup, func() error { return os.RemoveAll(dir) })
	if err := os.Chmod(dir, 0o755); err != nil { // the server runs as another user
		return err
	}
	if d.primary, err = pgtest.Start(d.ctx, pgtest.Config{Major: 15}); err != nil {
		return err
	}
	d.cleanup = append(d.cleanup, d.primary.Close)
	if d.cluster, err = nodetest.StartCluster(d.ctx, 1, nodetest.Config{Binary: binary, Data: dir}, nil); err != nil {
		return err
	}
	d.cleanup = append(d.cleanup, d.cluster.Close)
	clones, err := nodetest.StartClones(d.cluster.Nodes[0])
	if err != nil {
		return err
	}
	d.cleanup = append(d.cleanup, clones.Close)
	// With these in the environment, the commands look as they do on a machine with the default settings.
	if err := os.Setenv("EVERPAGE_SERVER", d.cluster.Addresses()); err != nil {
		return err
	}
	// The demo's own database is harmless, so it also runs in a container that cannot create the sandbox.
	if err := os.Setenv("EVERPAGE_ALLOW_NO_SANDBOX", "true"); err != nil {
		return err
	}
	return os.Setenv("EVERPAGE_CLONES", clones.Dir)
}

// catchUp waits until the node has all that the primary has written.
func (d *demo) catchUp() error {
	text, err := d.primary.CurrentLSN(d.ctx)
	if err != nil {
		return err
	}
	lsn, err := pg.ParseLSN(text)
	if err != nil {
		return err
	}
	return d.cluster.Readable(d.ctx, lsn)
}

// everpage runs a command that must exit with the given code, and prints it with its output.
func (d *demo) everpage(code int, args ...string) (stdout string, err error) {
	line := "everpage"
	for _, arg := range args {
		if strings.ContainsAny(arg, " ?&") {
			arg = "'" + arg + "'"
		}
		line += " " + arg
	}
	fmt.Println("  $", line)
	r := d.cluster.Nodes[0].Run(d.ctx, args...)
	printOutput(r.Stdout + r.Stderr)
	if r.Code != code {
		return "", fmt.Errorf("%s: exit code %d, want %d", line, r.Code, code)
	}
	return r.Stdout, nil
}

// psql runs a statement in the database shop, and prints it with its output.
func (d *demo) psql(statement string) error {
	fmt.Printf("  $ psql shop -c \"%s\"\n", statement)
	out, err := d.primary.Client(d.ctx, "psql", "-X", "shop", "-c", statement)
	printOutput(out)
	return err
}

func printOutput(text string) {
	for line := range strings.SplitSeq(strings.TrimRight(text, "\n"), "\n") {
		fmt.Println(strings.TrimRight("    "+line, " "))
	}
}
