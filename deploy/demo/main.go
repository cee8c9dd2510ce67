// Command demo shows Everpage's main job on a PostgreSQL 15 of its own: a database that lives on three nodes outlasts the
// loss of a node and of its machine, and an accident is undone. It fails if a confirmed commit is lost, or unless the
// orders end up equal to ones that had the good work only. It installs what it needs and leaves nothing running.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"everpage/cmd/compute/clone"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/primarytest"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

func main() {
	binary := flag.String("binary", "bin/everpage", "the everpage binary")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()
	began := time.Now()
	d := &demo{ctx: ctx, binary: *binary, noMount: clone.CanMount()}
	err := d.run()
	d.cleanUp()
	if err != nil && errors.Is(ctx.Err(), context.Canceled) {
		err = errors.New("interrupted; the servers and files were removed")
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "demo:", err)
		os.Exit(1)
	}
	fmt.Printf("\nThe demo took %.0f s, and has removed its servers and files. \"make cluster\" leaves such a database to play with.\n",
		time.Since(began).Seconds())
}

type demo struct {
	ctx     context.Context
	binary  string
	noMount error // why this machine cannot run "everpage primary"
	cleanup []func() error

	dir     string
	pgBin   string
	cluster *nodetest.Cluster
	agents  []*primarytest.Agent // the holder and its spare
	url     string               // of the database
	load    *load

	pageLSN pg.LSN // at which a page was read
	page    string // as it was printed
	owner   string // the node that has answered
	xid     string // of the accident
}

func (d *demo) run() error {
	for i, step := range story {
		fmt.Printf("\n\033[1m%d. %s\033[0m\n", i+1, step.title)
		run := step.run
		if step.withoutMount != nil && d.noMount != nil {
			fmt.Printf("  This step is left out: %v.\n", d.noMount)
			run = step.withoutMount
		}
		began := time.Now()
		if err := run(d); err != nil {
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

// eventually repeats a step until it succeeds, for up to a minute.
func (d *demo) eventually(step func() error) error {
	ctx, cancel := context.WithTimeout(d.ctx, time.Minute)
	defer cancel()
	for {
		err := step()
		if err == nil || retry.Sleep(ctx, 100*time.Millisecond) != nil {
			return err
		}
	}
}

// query runs statements without printing them, and returns the first value.
func (d *demo) query(sql string) (string, error) { return pgtest.Query(d.ctx, d.url, sql) }

// flushedLSN returns a position after all that was committed so far.
func (d *demo) flushedLSN() (pg.LSN, error) {
	text, err := d.query("SELECT pg_current_wal_flush_lsn()")
	if err != nil {
		return 0, err
	}
	return pg.ParseLSN(text)
}

// catchUp waits until the nodes can read all that the primary has written.
func (d *demo) catchUp() error {
	lsn, err := d.flushedLSN()
	if err != nil {
		return err
	}
	return d.cluster.Readable(d.ctx, lsn)
}

// everpage runs a command that must exit with the given code, and prints it with its output.
func (d *demo) everpage(code int, args ...string) (nodetest.Result, error) {
	d.printCommand(args...)
	r, err := d.quietly(code, args...)
	if err == nil {
		printOutput(r.Stdout + r.Stderr)
	}
	return r, err
}

// quietly is everpage without the printing.
func (d *demo) quietly(code int, args ...string) (nodetest.Result, error) {
	r := nodetest.Run(d.ctx, d.binary, args...)
	if r.Code != code {
		return r, fmt.Errorf("everpage %s: exit code %d, want %d\n%s%s", args[0], r.Code, code, r.Stdout, r.Stderr)
	}
	return r, nil
}

func (d *demo) printCommand(args ...string) {
	line := "everpage"
	for _, arg := range args {
		if arg == d.url {
			arg = `"$URL"`
		}
		line += " " + arg
	}
	fmt.Println("  $", line)
}

// psql runs a statement, and prints it with its output.
func (d *demo) psql(statement string) error {
	fmt.Printf("  $ psql \"$URL\" -c \"%s\"\n", statement)
	out, err := exec.CommandContext(d.ctx, filepath.Join(d.pgBin, "psql"), "-X", d.url, "-c", statement).CombinedOutput()
	printOutput(string(out))
	return err
}

func printOutput(text string) {
	for line := range strings.SplitSeq(strings.TrimRight(text, "\n"), "\n") {
		fmt.Println(strings.TrimRight("    "+line, " "))
	}
}
