package main

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"everpage/backup/store"
	"everpage/cmd/everpage/internal/retain"
	"everpage/cmd/everpage/internal/routine"
	"everpage/cmd/internal/threads"
	"everpage/cmd/internal/values"
	"everpage/cmd/node"
)

func newServe(g *globals) *cobra.Command {
	c := node.Defaults()
	c.Routine = routine.Commits
	c.Speedup, _ = strconv.Atoi(os.Getenv("EVERPAGE_TEST_SPEEDUP")) // 0, the real timers, unless a test sets it
	var logLevel string
	memory := int64(defaultMemory)
	var key, keyFile, storeKeyFile, retention string
	var parts partFlags
	var credentials storeCredentials
	var tlsRoles, localRoles, restoreCommands []string
	cmd := &cobra.Command{
		Use:   "serve --data DIR",
		Short: "Run a node, which stores the history",
		Long: `Run a node. The node streams WAL from the primary specified with "everpage attach", stores the
history in --data, and serves requests on --listen. Only one process at a time can use --data.

The settings can describe a whole installation. --attach-primary and --attach-retention apply to a
cluster that has never had a primary, and not with --recover or --join; "everpage doctor" reports
later differences. --sql, --console-listen and --prove-every start clones, so they require root,
--allow-node-account or the package's systemd units.

A single node is a complete installation and needs no other service. To add a node, start it with
--join and the address of one or more members; the shards are then distributed over all nodes. A
restarted node rejoins its cluster automatically, even if its address has changed. If all nodes have
moved, --join must name the new addresses.

Connections use TLS with certificates on both sides. The first node creates the certificates, and a
node on another machine obtains its own with a token ("everpage node token"). Commands on a node's
machine need no certificate; for other machines, use "everpage cert issue".

The node tests the object store (--store) at startup. It refuses to start if the object store lacks
a required feature, such as conditional writes. It only logs a warning if the cluster has already
written to that object store, if the object store is unavailable, or with --recover.

A node whose data is older than the object store, as after a disk snapshot was restored, stops and
prints the remedies. --recover first watches the object store for 15 seconds, and refuses to take it
from a running cluster. For a drill beside that cluster, add --read-only.

With an object store, the history can be larger than the node's disk. With --local-history, the node
keeps the current pages and the recent versions, and reads older versions from the object store.

Before --data exceeds --disk-budget, the node removes the oldest versions. If that is not enough, it
evicts the least recently read chunks and reads their pages from the object store. Evicted chunks
that are read again are downloaded if there is room. Data that has not been uploaded is never
removed, so the node can exceed the budget during the initial import or an outage of the object
store. It reports that in its log and in "everpage status".

Part of the budget is reserved for compactions and uploads: one third of a small budget; of a large
one, 2 GB or 1/16, whichever is more. --wal-keep-size is limited to 1/16 of the budget, and
--memtable-size to 1/64.`,
		Example: `  everpage serve --data /var/lib/everpage

  # Take all settings from a file
  everpage serve --config /etc/everpage/everpage.yaml

  # Accept other machines, and back up to an object store
  everpage serve --data /var/lib/everpage --listen 10.0.0.5:5430 --store s3://backups/everpage

  # Test the backup of a running cluster on a spare machine
  everpage serve --data /tmp/drill --store s3://backups/everpage --recover --read-only

  # Join a cluster
  everpage serve --data /var/lib/everpage --listen 10.0.0.6:5430 --node node2 \
    --join 10.0.0.5:5430 --token-file token`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			var level slog.Level
			if err := level.UnmarshalText([]byte(logLevel)); err != nil {
				return usageError{fmt.Errorf("invalid --log-level %q: use debug, info, warn or error", logLevel)}
			}
			c.Logger = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: level}))
			if err := parts.check(c); err != nil {
				return usageError{err}
			}
			if cmd.Flags().Changed("only") {
				return parts.runAlone(cmd.Context(), g, c)
			}
			if c.Data == "" {
				return usageError{errors.New("--data is required: specify the directory in which this node stores its history")}
			}
			var err error
			if c.GossipKey, err = gossipKey(key, keyFile); err != nil {
				return usageError{err}
			}
			c.Insecure, c.TLS = g.access.Insecure, g.access.TLS
			if c.TLSRoles, err = rolesByName("tls-roles", tlsRoles); err != nil {
				return usageError{err}
			}
			if c.LocalRoles, err = localIdentities(localRoles); err != nil {
				return usageError{err}
			}
			c.SourceRestoreCommands = map[string]string{}
			for _, pair := range restoreCommands {
				name, text, ok := strings.Cut(pair, "=")
				if _, repeated := c.SourceRestoreCommands[name]; !ok || repeated {
					return usageError{errors.New("--source-restore-command: expected NAME=COMMAND, at most once for each source")}
				}
				c.SourceRestoreCommands[name] = text
			}
			if storeKeyFile != "" {
				if c.Store == "" {
					return usageError{errors.New("--store-key-file requires --store")}
				}
				if c.StoreKeys, err = store.ReadKeys(storeKeyFile); err != nil {
					return usageError{fmt.Errorf("--store-key-file: %w", err)}
				}
			}
			if c.Declared.Retention, err = parseDeclaredRetention(retention); err != nil {
				return usageError{err}
			}
			if err := credentials.use(c.Store); err != nil {
				return err
			}
			c.UnusedSettings = nodeFile{serve: cmd, values: g.file, typed: g.typed}.unused()
			if mayTuneThreads() {
				threads.TuneNode()
			}
			limitMemory(memory)
			if !cmd.Flags().Changed("memory") && memory == defaultMemory {
				adaptMemoryLimit(defaultMemory)
			}
			err = parts.runWithNode(cmd.Context(), g, c)
			if _, ok := errors.AsType[*node.ConfigError](err); ok {
				return usageError{err}
			}
			return err
		},
	}
	f := cmd.Flags()
	f.StringVar(&c.Data, "data", "", "`directory` for this node's data; created if it does not exist")
	f.StringVar(&c.Listen, "listen", c.Listen, "`host:port` for the page and admin services")
	f.StringVar(&c.HTTP, "http", c.HTTP, "`host:port` for /metrics, /healthz and /readyz; empty to disable")
	f.BoolVar(&c.Profiles, "pprof", false, "also serve /debug/pprof on --http; profiles are for developers and may reveal data")
	f.StringVar(&c.Node, "node", c.Node, "`name` of this node; the primary sees it as application_name")
	f.StringVar(&c.Cluster, "cluster", c.Cluster, "`name` of the cluster; part of the replication slot names")
	f.StringVar(&c.Zone, "zone", "", "failure `zone` of this node")
	f.StringVar(&c.Raft, "raft", "", "`host:port` for Raft consensus (default: the host of --listen, port 5431)")
	f.StringVar(&c.Gossip, "gossip", "", "`host:port` for membership gossip, TCP and UDP (default: the host of --listen, port 5481)")
	f.StringVar(&c.Advertise, "advertise", "", "`host` at which other nodes and clients reach this node (default: the host of --listen)")
	f.StringSliceVar(&c.Join, "join", nil, "`host:port` (the --listen address) of one or more members; ignored once this node is a member")
	f.StringVar(&c.TokenFile, "token-file", "", "`file` with a join token from \"everpage node token\" (-: standard input); ignored once this node has its certificate")
	f.StringSliceVar(&tlsRoles, "tls-roles", nil, "`NAME=ROLE` pairs that assign status, reader or admin to client certificates signed by --tls-ca, by common name")
	f.StringSliceVar(&localRoles, "local-roles", nil, "`ACCOUNT=ROLE[:SOURCE]` for accounts on this machine, which need no certificate; root and the node's own account have all privileges")
	f.StringVar(&key, "gossip-key", "", "`key` that encrypts gossip and is required to join: 16, 24 or 32 bytes in hex or base64")
	f.StringVar(&keyFile, "gossip-key-file", "", "`file` with the gossip key")
	values.SpanVar(f, &c.DeadAfter, "dead-after", "`duration` after which other nodes take over the shards of an unreachable node, and its place in a quorum")
	values.SpanVar(f, &c.SlotGrace, "slot-grace", "`duration` after which the unused replication slot of a node is dropped")
	f.IntVar(&c.Direct, "direct", c.Direct, "`number` of nodes that stream WAL directly from the primary; the others receive it from them")
	f.IntVar(&c.Replicas, "replicas", 0, "`number` of replicas of each shard; used only when the cluster is created (default: one per node, at most 3)")
	f.Uint32Var(&c.Shards, "shards", c.Shards, "`number` of shards; used only when the cluster is created")
	values.SizeVar(f, &c.CacheBytes, "cache", "`size` of the page store's block cache")
	values.SizeVar(f, &c.SpoolKeep, "wal-keep-size", "`size` of recent WAL to keep in addition to what a restart needs; a node without a slot may keep less of the archived WAL")
	f.StringVar(&c.RestoreCommand, "restore-command", "", "shell `command` that copies WAL file %f from your archive to %p; used when a primary has removed WAL that the history needs")
	f.StringArrayVar(&restoreCommands, "source-restore-command", nil, "`NAME=COMMAND` overrides --restore-command for one source; an empty command means none (can be repeated)")
	f.StringVar(&c.Store, "store", "", "`URL` of the object store for backups and WAL: s3://BUCKET/PREFIX[?endpoint=…] or file:///DIRECTORY")
	f.StringVar(&storeKeyFile, "store-key-file", "", "`file` with the encryption keys for the object store, created by \"everpage store new-key\"")
	values.SpanVar(f, &c.LocalHistory, "local-history", "`duration` of history to keep on this node; older versions are read from the object store (default: all history)")
	values.SizeVar(f, &c.DiskBudget, "disk-budget", "maximum `size` of --data, at least ten WAL segments; beyond it, old versions and then current pages are read from the object store (default: no limit)")
	f.BoolVar(&c.Recover, "recover", false, "recover the cluster from the object store into an empty --data; the object store holds no passwords, so set PGPASSWORD or attach again; the old cluster's replication slots are dropped once unused for --slot-grace")
	f.BoolVar(&c.RecoverForce, "recover-force", false, "let --recover take the object store even from a running cluster, whose backup then ends")
	f.BoolVar(&c.ReadOnly, "read-only", false, "with --recover, serve restores and clones without writing to the object store or contacting the primary")
	f.BoolVar(&c.RecoverVerify, "recover-verify", false, "let --recover read all layers before the node serves, so that archived WAL can replace corrupt ones")
	f.StringSliceVar(&c.RecoverSkip, "recover-skip", nil, "`names` of sources that --recover leaves out because their backup is damaged; their objects are not deleted")
	values.SpanVar(f, &c.BackupEvery, "backup-every", "maximum `duration` between two uploads of pages")
	values.SizeVar(f, &c.CollectRate, "gc-rate", "maximum `bytes` per second that garbage collection reads, unless --local-history requires more")
	values.SpanVar(f, &c.GCGrace, "gc-grace", "`duration` for which unreferenced objects are kept in the object store")
	values.SpanVar(f, &c.TakeoverAfter, "takeover-after", "`duration` after which a leader that cannot reach the object store transfers leadership to a node that can (-1s: never)")
	values.SizeVar(f, &c.BackupRate, "backup-rate", "maximum `bytes` per second for uploading pages (0: no limit)")
	values.SizeVar(f, &c.RestoreRate, "restore-rate", "maximum `bytes` per second for downloading shards from the object store (0: no limit)")
	values.SpanVar(f, &c.ArchiveEvery, "archive-every", "maximum `duration` until new WAL is uploaded to the object store")
	values.SizeVar(f, &c.RunBytes, "memtable-size", "`size` of the page versions buffered in memory before they are flushed to disk")
	f.Uint32Var(&c.SegmentBlocks, "segment-blocks", c.SegmentBlocks, "`number` of blocks in a chunk; used only when the data directory is created")
	f.MarkHidden("segment-blocks") // for tests, which cross chunks and shards with small relations
	f.StringVar(&c.Declared.Primary, "attach-primary", "", "`conninfo` of the primary that a new cluster attaches, as for \"everpage attach\"")
	f.StringVar(&c.Declared.PasswordFile, "attach-password-file", "", "`file` with the password for --attach-primary; read again when the primary refuses the old one")
	f.StringVar(&retention, "attach-retention", "", "`retention` of a new cluster, such as 7d, 100GB or forever")
	credentials.flag(f)
	parts.flags(cmd)
	values.SizeVar(f, &memory, "memory", "soft limit on the `size` of the Go runtime's memory; unless it is set, it grows as a large node needs")
	f.StringVar(&logLevel, "log-level", "info", "log `level`: debug, info, warn or error")
	return cmd
}

// parseDeclaredRetention reads --attach-retention. It returns nil for an empty one.
func parseDeclaredRetention(text string) (*node.Retention, error) {
	if text == "" {
		return nil, nil
	}
	window, err := retain.ParseWindow(text)
	if err != nil {
		return nil, fmt.Errorf("--attach-retention: %w", err)
	}
	return &node.Retention{Duration: time.Duration(window.Seconds) * time.Second, WALBytes: window.WalBytes}, nil
}
