package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"everpage/backup/store"
	"everpage/cluster/link"
	"everpage/cmd/node"
	"everpage/cmd/values"
)

func newServe(g *globals) *cobra.Command {
	c := node.Defaults()
	var logLevel string
	memory := int64(defaultMemory)
	var key, keyFile, storeKeyFile, sql string
	var proxy sqlFlags
	var tlsRoles []string
	localRoles := []string{"postgres=reader"}
	cmd := &cobra.Command{
		Use:   "serve --data DIR",
		Short: "Run a node",
		Long: `Run a node. It follows the primary that "everpage attach" names, keeps the history in --data, and answers reads on --listen.

One node is enough, and nothing else needs to run beside it. More nodes join with --join, which names one or more members. Each node then takes a part of the
shards. A node that restarts finds its cluster by itself, also if its address has changed. Only one process at a time can use --data.

Connections are encrypted, and both sides show certificates. The first node makes them. A node on another machine gets its own by a token. Commands on a node's machine
need none. "everpage cert issue" makes those for other machines.

The node tests the object store (--store) when it starts. It refuses one that lacks something it relies on, such as conditional writes, unless the cluster
has already written there. That case, a store that is unavailable, and --recover get a warning.

With an object store and --disk-budget a node can have less disk than history. Before --data takes more than the budget, the node evicts the chunks that
were not read for the longest time. Their pages are then read from the object store. Chunks that are read again are fetched back if there is room.
The node never evicts what the object store does not have yet. So it may exceed the budget during the first base backup or while the object store is down.
It then says so in its log and in "everpage status".

A part of the budget is kept free for compactions and uploads: one third of a small budget. Of a large one it is 2 GB, or 1/16 if that is more. --wal-keep-size is limited to
1/16 of the budget, and --memtable-size to 1/64.`,
		Example: `  everpage serve --data /var/lib/everpage
  everpage serve --data /var/lib/everpage --listen 10.0.0.5:5430 --http 127.0.0.1:5480
  everpage serve --data /var/lib/everpage --listen 10.0.0.6:5430 --node node2 --join 10.0.0.5:5430 --token-file token`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			var level slog.Level
			if err := level.UnmarshalText([]byte(logLevel)); err != nil {
				return usageError{fmt.Errorf("--log-level %s: want debug, info, warn or error", logLevel)}
			}
			c.Logger = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: level}))
			if c.Data == "" {
				return usageError{fmt.Errorf("--data is missing: the directory that keeps this node's history")}
			}
			var err error
			if c.GossipKey, err = gossipKey(key, keyFile); err != nil {
				return usageError{err}
			}
			c.Insecure, c.TLS = g.access.Insecure, g.access.TLS
			if c.TLSRoles, err = rolesByName("tls-roles", tlsRoles); err != nil {
				return usageError{err}
			}
			if c.LocalRoles, err = rolesByName("local-roles", localRoles); err != nil {
				return usageError{err}
			}
			if storeKeyFile != "" {
				if c.Store == "" {
					return usageError{errors.New("--store-key-file needs --store: the place whose objects are encrypted")}
				}
				if c.StoreKeys, err = store.ReadKeys(storeKeyFile); err != nil {
					return usageError{fmt.Errorf("--store-key-file: %w", err)}
				}
			}
			limitMemory(memory)
			if sql != "" && os.Geteuid() != 0 && !proxy.like.NodeAccount {
				return usageError{errors.New("--sql: a clone's server must not run as the account of the page server: run everpage sql as another one, or the node as root, or accept that with --allow-node-account")}
			}
			if proxy.key != "" && proxy.cert == "" {
				return usageError{errors.New("--sql-tls-key needs --sql-tls-cert")}
			}
			err = runNode(cmd.Context(), g, c, sql, proxy)
			if _, ok := errors.AsType[*node.ConfigError](err); ok {
				return usageError{err}
			}
			return err
		},
	}
	f := cmd.Flags()
	f.StringVar(&c.Data, "data", "", "`directory` of this node's history; made if absent")
	f.StringVar(&c.Listen, "listen", c.Listen, "`host:port` of the page and admin services")
	f.StringVar(&c.HTTP, "http", c.HTTP, "`host:port` of /metrics, /healthz and /readyz; empty for none")
	f.BoolVar(&c.Profiles, "pprof", false, "answer /debug/pprof on --http, too: profiles for developers, which may show data")
	f.StringVar(&c.Node, "node", c.Node, "`name` of this node, which the primary sees as application_name")
	f.StringVar(&c.Cluster, "cluster", c.Cluster, "`name` of the cluster; part of the replication slot's name")
	f.StringVar(&c.Zone, "zone", "", "failure `zone` of this node")
	f.StringVar(&c.Raft, "raft", "", "`host:port` for Raft, by which the nodes agree (default the host of --listen, port 5431)")
	f.StringVar(&c.Gossip, "gossip", "", "`host:port` for gossip, by which the nodes find each other, TCP and UDP (default the host of --listen, port 5481)")
	f.StringVar(&c.Advertise, "advertise", "", "`host` at which other nodes and clients reach this one, if it differs from that of --listen")
	f.StringSliceVar(&c.Join, "join", nil, "`host:port` of one or more members (their --listen); only used until this node is a member")
	f.StringVar(&c.TokenFile, "token-file", "", "`file` with a token of \"everpage node token\", by which a new node gets its certificate; - for standard input. It is only read until then")
	f.StringSliceVar(&tlsRoles, "tls-roles", nil, "`NAME=ROLE` for clients whose certificate is of the authority in --tls-ca, by common name: status, reader or admin")
	f.StringSliceVar(&localRoles, "local-roles", localRoles, "`ACCOUNT=ROLE` for accounts on this machine, which need no certificate. Root and the node's own account may do everything")
	f.StringVar(&key, "gossip-key", "", "`key` that encrypts gossip, and that a node needs to join: 16, 24 or 32 bytes, in hex or base64")
	f.StringVar(&keyFile, "gossip-key-file", "", "`file` that holds the gossip key")
	values.SpanVar(f, &c.DeadAfter, "dead-after", "`time` after which other nodes take over the shards of a node that is gone")
	values.SpanVar(f, &c.SlotGrace, "slot-grace", "`time` without use after which the replication slot of a node is dropped")
	f.IntVar(&c.Direct, "direct", c.Direct, "number of `nodes` that receive WAL from the primary itself; the others get it from them")
	f.IntVar(&c.Replicas, "replicas", 0, "replicas of each shard; only used when the cluster is created (default as many as there are nodes, at most 3)")
	f.Uint32Var(&c.Shards, "shards", c.Shards, "number of shards; only used when the cluster is created")
	values.SizeVar(f, &c.CacheBytes, "cache", "`size` of the page store's block cache")
	values.SizeVar(f, &c.SpoolKeep, "wal-keep-size", "`size` of the recent WAL to keep, beyond what a restart needs")
	f.StringVar(&c.Store, "store", "", "`URL` of the object store for backups and WAL: s3://BUCKET/PREFIX[?endpoint=…] or file:///DIRECTORY")
	f.StringVar(&storeKeyFile, "store-key-file", "", "`file` with the keys that encrypt the object store; everpage store new-key makes one")
	values.SizeVar(f, &c.DiskBudget, "disk-budget", "largest `size` of --data, at least ten WAL segments; beyond that, chunks are evicted and read from the object store (default no limit)")
	f.BoolVar(&c.Recover, "recover", false, "fill an empty --data from the object store, and go on from there. The object store has no passwords: set PGPASSWORD, or attach again. The old cluster's replication slots are dropped after --slot-grace without use")
	values.SpanVar(f, &c.BackupEvery, "backup-every", "longest `duration` between two uploads of pages")
	values.SizeVar(f, &c.CollectRate, "gc-rate", "`bytes` a second that removing old history may read")
	values.SpanVar(f, &c.GCGrace, "gc-grace", "`duration` for which objects that nothing refers to stay in the object store")
	values.SpanVar(f, &c.TakeoverAfter, "takeover-after", "`time` after which a leader that can't reach the object store hands over to a node that can; -1s: never")
	values.SizeVar(f, &c.BackupRate, "backup-rate", "`bytes` a second that uploads of pages may take; 0: no limit")
	values.SizeVar(f, &c.RestoreRate, "restore-rate", "`bytes` a second that fetching shards from the object store may take; 0: no limit")
	values.SpanVar(f, &c.ArchiveEvery, "archive-every", "longest `duration` before new WAL is in the object store")
	values.SizeVar(f, &c.RunBytes, "memtable-size", "`size` of the versions kept in memory before they are written as a table")
	f.Uint32Var(&c.SegmentBlocks, "segment-blocks", c.SegmentBlocks, "blocks in a chunk; only used when the data directory is created")
	f.MarkHidden("segment-blocks") // for tests, which cross chunks and shards with small relations
	f.StringVar(&sql, "sql", "", "`host:port` for ordinary clients that name a moment, as everpage sql does; for a node that root runs")
	proxy.serveFlags(f)
	values.SizeVar(f, &memory, "memory", "`size` of memory that the garbage collector aims to stay below")
	f.StringVar(&logLevel, "log-level", "info", "debug, info, warn or error")
	return cmd
}

// runNode runs a node, and beside it what lets ordinary clients ask the past, if that has an address. Both end together.
func runNode(ctx context.Context, g *globals, c node.Config, sql string, proxy sqlFlags) error {
	if sql == "" {
		return node.Run(ctx, c, tellSystemd)
	}
	host, port, err := net.SplitHostPort(c.Listen)
	if err != nil {
		return usageError{fmt.Errorf("--listen %s: %w", c.Listen, err)}
	}
	if ip := net.ParseIP(host); host == "" || ip != nil && ip.IsUnspecified() {
		host = "127.0.0.1"
	}
	here := *g
	here.server, here.access = net.JoinHostPort(host, port), link.Access{} // the node's own certificate is for others
	return node.Run(ctx, c, func(ctx context.Context, n node.Running) error {
		proxy.node = &n
		both, ctx := errgroup.WithContext(ctx)
		both.Go(func() error { return tellSystemd(ctx, n) })
		both.Go(func() error {
			if err := proxy.serve(ctx, &here, sql); err != nil {
				return fmt.Errorf("--sql: %w", err)
			}
			return nil
		})
		return both.Wait()
	})
}
