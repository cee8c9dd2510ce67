package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"everpage/backup/store"
	"everpage/cluster/command"
	"everpage/cluster/link"
	"everpage/cmd/everpage/internal/fromstore"
	"everpage/cmd/internal/values"
	"everpage/cmd/target"
)

// This file has --from-store, with which restore and prove are clients of a temporary node instead of the cluster.
// info reads the store itself.

const fromStoreFlag = "from-store"

// acceptFromStore adds the flag. It must wrap a command last, since the other wrappers already connect to a node.
func (g *globals) acceptFromStore(root *cobra.Command) {
	for _, c := range root.Commands() {
		if c.Name() != "restore" && c.Name() != "prove" && c.Name() != "info" {
			continue
		}
		url := c.Flags().String(fromStoreFlag, "", "read the object store at this `URL`, without a node")
		keyFile := c.Flags().String("store-key-file", "", "with --from-store: `file` with the encryption keys of the object store")
		var credentials storeCredentials
		credentials.flag(c.Flags())
		commandLineOnly(c.Flags(), fromStoreFlag)
		run := c.RunE
		c.RunE = func(cmd *cobra.Command, args []string) error {
			if !cmd.Flags().Changed(fromStoreFlag) {
				return run(cmd, args)
			}
			if err := credentials.use(*url); err != nil {
				return err
			}
			opt, err := g.fromStoreOptions(strings.TrimSpace(*url), *keyFile)
			if err != nil {
				return err
			}
			if cmd.Name() == "info" {
				return g.printStoreInfo(cmd.Context(), cmd.OutOrStdout(), opt)
			}
			return g.withTemporaryNode(cmd.Context(), opt, func(ctx context.Context) error {
				cmd.SetContext(ctx)
				return run(cmd, args)
			})
		}
	}
}

func (g *globals) fromStoreOptions(url, keyFile string) (opt fromstore.Options, err error) {
	if !strings.HasPrefix(url, "s3://") && !strings.HasPrefix(url, "file://") {
		return opt, usageError{errors.New("invalid --from-store: use the form s3://BUCKET/PREFIX or file:///DIRECTORY")}
	}
	opt = fromstore.Options{URL: url, TempDir: largeTempDir(), Timeout: g.timeout, Messages: os.Stderr}
	opt.Task = g.task
	if os.Getenv("TMPDIR") != "" {
		opt.Task.Destination = ""
	}
	opt.Source = cmp.Or(g.branch, g.source)
	if id, err := command.BranchID(opt.Source); err == nil {
		opt.Source = id
	}
	if keyFile != "" {
		opt.Keys, err = store.ReadKeys(keyFile)
		if err != nil {
			return opt, usageError{fmt.Errorf("--store-key-file: %w", err)}
		}
	}
	return opt, nil
}

// withTemporaryNode runs a task whose clients connect to a temporary node for an object store.
func (g *globals) withTemporaryNode(ctx context.Context, opt fromstore.Options, task func(context.Context) error) (err error) {
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) // a closed pipe must not leave the scratch directory behind
	g.backup, err = fromstore.New(opt)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, g.backup.Close()) }()
	g.server, g.access = g.backup.Address(), link.Access{}
	adaptMemoryLimit(fromStoreMemory)
	endProgress := sync.OnceFunc(showEverySecond(g.quiet, "fetching metadata and WAL", func(elapsed time.Duration) string {
		return fmt.Sprintf("%s in %s", values.Size(g.backup.DiskUsed()), elapsed)
	}))
	defer endProgress()
	err = g.backup.Serve(ctx, func(ctx context.Context) error {
		endProgress()
		return g.explainExpired(ctx, task(ctx))
	})
	return ended(ctx, g.backup.NameScratch(err))
}

// largeTempDir returns $TMPDIR. Without that it prefers /var/tmp to /tmp, which is often in memory.
func largeTempDir() string {
	if os.Getenv("TMPDIR") == "" && unix.Access("/var/tmp", unix.W_OK) == nil {
		return "/var/tmp"
	}
	return os.TempDir()
}

// resolve resolves the target of a command that has --from-store.
func (g *globals) resolve(ctx context.Context, r *target.Resolver, s target.Spec) (target.Point, error) {
	if g.backup == nil {
		return r.Resolve(ctx, s)
	}
	return g.backup.Resolve(ctx, r, s)
}
