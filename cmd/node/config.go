// Package node runs an Everpage node in the calling process, as "everpage serve" does.
//
// Start with [Defaults], set [Config.Data], and call [Run]. Use package everpage/pageapi to talk to the running node.
//
// In this package and its internal packages, a Branch number identifies a lineage: a numbered line of history, such as
// a failover forks. The branches of "everpage branch" are called Named in identifiers.
package node

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"regexp"
	"time"

	"everpage/backup/store"
	"everpage/cluster/command"
	"everpage/cluster/link"
	"everpage/cluster/members"
	"everpage/cluster/pki"
	"everpage/cluster/placement"
	"everpage/cmd/internal/restorecmd"
	"everpage/pageapi"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// Config configures a node. Only Data is required. A zero field takes its value from [Defaults], except for HTTP and
// LocalRoles.
type Config struct {
	Data     string // directory of the page store, the WAL spool and the cluster state
	Listen   string // host:port of the page and admin services
	HTTP     string // host:port for metrics and health checks; empty disables them
	Profiles bool   // also serve /debug/pprof on HTTP
	Node     string // unique name of the node, and its application_name on the primary
	Cluster  string // cluster name, used in slot names; fixed when Data is created
	Zone     string // failure domain; replicas are spread across zones

	Raft      string   // host:port for Raft; derived from Listen if empty
	Gossip    string   // host:port for gossip; derived from Listen if empty
	Advertise string   // host at which other nodes reach this one, if it differs from that of Listen
	Join      []string // Listen addresses of existing members
	GossipKey []byte   // 16, 24 or 32 bytes that encrypt gossip and are required to join; nil uses the cluster's key

	Insecure   bool                    // accept connections without TLS from any address
	TokenFile  string                  // file with the join token; read only until the node has a certificate
	TLS        pki.Files               // externally issued certificates for client connections
	TLSRoles   map[string]pki.Role     // roles of clients with such certificates, by common name
	LocalRoles map[string]pki.Identity // of local operating system accounts, by name

	Declared Declared // the primary and the retention with which a new cluster begins

	UnusedSettings []UnusedSetting // for the log and for doctor

	Direct    int           // number of nodes that stream from the primary; the others stream from them
	Shards    uint32        // number of shards; fixed when the cluster is created
	DeadAfter time.Duration // delay before the shards of an unreachable node are reassigned
	SlotGrace time.Duration // delay before the replication slot of an unreachable node is dropped
	Replicas  int           // initial replicas of each shard; 0 means one for each node, up to 3

	CacheBytes int64         // size of the page store's block cache
	RunBytes   int64         // size of the memtable
	SpoolKeep  uint64        // bytes of WAL to retain before the page store's durable LSN
	Wait       time.Duration // maximum time that a read waits for its LSN

	CollectRate  int64         // read limit of garbage collection, in bytes per second
	HorizonGrace time.Duration // delay between announcing a new horizon and applying it

	Store         string        // URL of the object store; empty disables backups
	StoreKeys     store.Keys    // encryption keys for the object store
	DiskBudget    uint64        // size limit of Data, enforced by eviction; 0 means none. Requires Store
	LocalHistory  time.Duration // length of history to keep in Data; 0 means all. Requires Store
	Recover       bool          // rebuild an empty Data from the object store
	RecoverSkip   []string      // sources that Recover leaves out
	RecoverForce  bool          // let Recover take the object store from a running cluster
	RecoverVerify bool          // let Recover read all layers first, so that archived WAL can replace corrupt ones
	ReadOnly      bool          // with Recover: never write to the object store or contact the primary; overrides RecoverForce
	ArchiveEvery  time.Duration // maximum delay before new WAL is archived
	BackupEvery   time.Duration // maximum interval between uploads of page versions
	TakeoverAfter time.Duration // how long a leader may fail to archive before it is replaced; negative means forever
	GCGrace       time.Duration // minimum age of an object before garbage collection deletes it
	BackupRate    int64         // upload limit for page versions, in bytes per second; 0 means none
	RestoreRate   int64         // limit for filling shards (not for reads), in bytes per second; 0 means none

	RestoreCommand        string            // shell command that fetches WAL that a primary has removed, as restore_command
	SourceRestoreCommands map[string]string // overrides RestoreCommand by source name; an empty command means none

	Speedup       int           // for tests only: divides the intervals and grace periods of background duties; 0 means 1
	DroppedHour   time.Duration // for tests only: the length of an hour in the expiry of deleted histories
	SegmentBlocks uint32        // for tests only: blocks in a chunk; fixed when Data is created
	Logger        *slog.Logger  // nil means slog.Default()

	// Routine returns the routine commits of a lineage from first to last, each by the end of its record. If it is nil, the
	// node does not report everpage_unusual_destructive_transactions_total.
	Routine func(ctx context.Context, pages *pageapi.Client, lineage uint32, first, last pg.LSN) (map[pg.LSN]bool, error)

	// Temporary, which requires ReadOnly, limits the node to a single task.
	Temporary *Temporary

	// Network carries all connections and listeners of the node, including those to primaries, apart from gossip and the
	// object store. Nil means the operating system's. The operating system resolves host names in any case.
	Network link.Network
	// GossipTransport carries the gossip. Nil means the operating system's UDP and TCP.
	GossipTransport members.OpenTransport
	// OpenStore opens the object store at the URL in Store. Nil means [store.Open].
	OpenStore func(ctx context.Context, url string) (store.Store, error)
}

// connector returns what connects to the servers that the node follows.
func (c *Config) connector() stream.Connector { return stream.Connector{Network: c.Network} }

var nameRE = regexp.MustCompile(`^[a-z0-9_]{1,24}$`)

// Defaults returns the default configuration. The caller must set Data.
func Defaults() Config {
	return Config{
		Listen: "127.0.0.1:5430", HTTP: "127.0.0.1:5480", Node: "node1", Cluster: "main",
		Direct: 3, Shards: placement.DefaultShards, SegmentBlocks: pg.SegmentBlocks, DeadAfter: 5 * time.Minute, SlotGrace: time.Hour,
		CacheBytes: 56 << 20, RunBytes: 32 << 20, SpoolKeep: 1 << 30, Wait: 10 * time.Second,
		CollectRate: 32 << 20, HorizonGrace: 2 * time.Second,
		ArchiveEvery: 10 * time.Second, BackupEvery: 30 * time.Minute, TakeoverAfter: time.Minute, GCGrace: time.Hour, DroppedHour: time.Hour,
	}
}

// complete fills in defaults and checks the rest. Its error is a *ConfigError.
func (c *Config) complete() error {
	if err := c.fillIn(); err != nil {
		return &ConfigError{err}
	}
	if err := c.Declared.check(); err != nil {
		return &ConfigError{err}
	}
	return nil
}

// ConfigError reports an invalid [Config].
type ConfigError struct{ Err error }

// Error implements the error interface.
func (e *ConfigError) Error() string { return e.Err.Error() }

// Unwrap returns the underlying error.
func (e *ConfigError) Unwrap() error { return e.Err }

// fillIn is complete with plain errors.
func (c *Config) fillIn() error {
	if c.Data == "" {
		return fmt.Errorf("--data is required: specify the directory in which this node stores history")
	}
	d := Defaults()
	c.Listen, c.Node, c.Cluster = cmp.Or(c.Listen, d.Listen), cmp.Or(c.Node, d.Node), cmp.Or(c.Cluster, d.Cluster)
	c.Direct, c.Shards, c.SegmentBlocks = cmp.Or(c.Direct, d.Direct), cmp.Or(c.Shards, d.Shards), cmp.Or(c.SegmentBlocks, d.SegmentBlocks)
	c.DeadAfter, c.SlotGrace = cmp.Or(c.DeadAfter, d.DeadAfter), cmp.Or(c.SlotGrace, d.SlotGrace)
	c.CacheBytes, c.RunBytes, c.SpoolKeep = cmp.Or(c.CacheBytes, d.CacheBytes), cmp.Or(c.RunBytes, d.RunBytes), cmp.Or(c.SpoolKeep, d.SpoolKeep)
	c.Wait, c.CollectRate, c.HorizonGrace = cmp.Or(c.Wait, d.Wait), cmp.Or(c.CollectRate, d.CollectRate), cmp.Or(c.HorizonGrace, d.HorizonGrace)
	c.ArchiveEvery, c.BackupEvery = cmp.Or(c.ArchiveEvery, d.ArchiveEvery), cmp.Or(c.BackupEvery, d.BackupEvery)
	c.TakeoverAfter, c.GCGrace, c.DroppedHour = cmp.Or(c.TakeoverAfter, d.TakeoverAfter), cmp.Or(c.GCGrace, d.GCGrace), cmp.Or(c.DroppedHour, d.DroppedHour)
	c.Logger = cmp.Or(c.Logger, slog.Default())
	for _, n := range []struct{ what, name string }{{"node", c.Node}, {"cluster", c.Cluster}} {
		if !nameRE.MatchString(n.name) {
			return fmt.Errorf("invalid %s name %q: use 1 to 24 of the characters a-z, 0-9 and _, because it becomes part of a replication slot name", n.what, n.name)
		}
	}
	if n := len(c.GossipKey); n != 0 && n != 16 && n != 24 && n != 32 {
		return fmt.Errorf("the gossip key has %d bytes, but must have 16, 24 or 32", n)
	}
	if len(c.RecoverSkip) > 0 && !c.Recover {
		return fmt.Errorf("--recover-skip requires --recover")
	}
	if c.ReadOnly && (!c.Recover || len(c.Join) > 0) {
		return fmt.Errorf("--read-only requires --recover, and cannot be used with --join")
	}
	if c.Temporary != nil && !c.ReadOnly {
		return fmt.Errorf("a temporary node must be read-only")
	}
	if c.Replicas < 0 {
		return fmt.Errorf("invalid --replicas %d: use 1 or more, or 0 for one replica per node up to 3", c.Replicas)
	}
	if err := cmp.Or(c.checkRestoreCommands(), c.addresses()); err != nil {
		return err
	}
	if err := c.completeLocalHistory(); err != nil {
		return err
	}
	return c.completeBudget()
}

func (c *Config) checkRestoreCommands() error {
	if err := restorecmd.Check(c.RestoreCommand); err != nil && c.RestoreCommand != "" {
		return fmt.Errorf("--restore-command: %w", err)
	}
	for name, text := range c.SourceRestoreCommands {
		if command.CheckSourceName(name) != nil { // it may be part of a command, so do not quote it
			return fmt.Errorf("--source-restore-command: expected NAME=COMMAND with a valid source name")
		}
		if err := restorecmd.Check(text); err != nil && text != "" {
			return fmt.Errorf("--source-restore-command %s: %w", name, err)
		}
	}
	return nil
}

// restoreCommand returns the command of a source. Clients choose source names, so a name never becomes part of one.
func (c *Config) restoreCommand(source string) string {
	if text, ok := c.SourceRestoreCommands[cmp.Or(source, command.DefaultSource)]; ok {
		return text
	}
	return c.RestoreCommand
}
