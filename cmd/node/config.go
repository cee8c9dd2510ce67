// Package node puts the parts of Everpage together into one running node.
package node

import (
	"cmp"
	"fmt"
	"log/slog"
	"regexp"
	"time"

	"everpage/backup/store"
	"everpage/cluster/pki"
	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// Config is all that a node is told. Only Data must be given.
type Config struct {
	Data     string // directory of this node's store, spool and state
	Listen   string // host:port of the page and admin services
	HTTP     string // host:port of metrics and health; "" for none
	Profiles bool   // it answers /debug/pprof, too
	Node     string // name, unique in the cluster; the application_name that the primary sees
	Cluster  string // name, part of the slot's name; fixed when the data directory is made
	Zone     string

	Raft      string   // host:port on which the nodes agree
	Gossip    string   // host:port on which they find each other
	Advertise string   // host at which the others reach this node, where it isn't the one that it listens on
	Join      []string // page addresses of members
	GossipKey []byte   // encrypts gossip, and is asked of who joins; nil: the cluster's own key does

	Insecure   bool                // take connections without TLS from everywhere
	TokenFile  string              // by which a new node gets its certificate; later it is not read
	TLS        pki.Files           // an organisation's own certificates for clients
	TLSRoles   map[string]pki.Role // of clients with certificates of that organisation, by common name
	LocalRoles map[string]pki.Role // of accounts on this machine

	Direct    int           // nodes that receive WAL from the primary itself; the others get it from them. 0: 3
	Shards    uint32        // fixed when the cluster is made
	DeadAfter time.Duration // after which the shards of a node that is gone are given to others
	SlotGrace time.Duration // after which the slot of a node that is gone is dropped
	Replicas  int           // of each shard, when the cluster is made; 0: as many as there are nodes, at most 3

	CacheBytes int64         // block cache of the store
	RunBytes   int64         // versions gathered in memory before they become a table
	SpoolKeep  uint64        // bytes of WAL kept in the spool behind what the store has made durable
	Wait       time.Duration // longest that a read waits for an LSN

	CollectRate  int64         // bytes a second that collecting old versions reads at most
	HorizonGrace time.Duration // between announcing that history is about to begin later and it doing so

	Store         string        // URL of the store that keeps the backup; "" for none
	StoreKeys     store.Keys    // encrypt what goes there
	DiskBudget    uint64        // bytes that Data may take; what the store has is evicted beyond that. 0: no limit
	LocalHistory  time.Duration // how long versions stay in Data once the store has them. 0: as long as they are retained
	Recover       bool          // an empty Data is made out of the store
	RecoverSkip   []string      // sources that Recover leaves out
	ArchiveEvery  time.Duration // how long the newest WAL may be missing in the store
	BackupEvery   time.Duration // at most between two uploads of pages
	TakeoverAfter time.Duration // for which the leader may fail to archive until a node that reaches the store takes the lead; 0: a minute, below: never
	GCGrace       time.Duration // how old an object of the store must be that is deleted
	BackupRate    int64         // bytes a second of these uploads; 0: no limit
	RestoreRate   int64         // bytes a second of shards that are filled from the store; 0: no limit. What is read meanwhile isn't limited

	DroppedHour   time.Duration // for which a leader runs until a deleted history is an hour older. Anything but an hour is for tests
	SegmentBlocks uint32        // blocks in a chunk; fixed when the data directory is made. Anything but 131072 is for tests
	Logger        *slog.Logger
}

var nameRE = regexp.MustCompile(`^[a-z0-9_]{1,24}$`)

// Defaults are what a node goes by where it is told nothing else. Raft's and gossip's addresses follow from Listen.
func Defaults() Config {
	return Config{
		Listen: "127.0.0.1:5430", HTTP: "127.0.0.1:5480", Node: "node1", Cluster: "main",
		Direct: 3, Shards: placement.DefaultShards, SegmentBlocks: pg.SegmentBlocks, DeadAfter: 5 * time.Minute, SlotGrace: time.Hour,
		CacheBytes: 56 << 20, RunBytes: 32 << 20, SpoolKeep: 1 << 30, Wait: 10 * time.Second,
		CollectRate: 32 << 20, HorizonGrace: 2 * time.Second,
		LocalRoles:   map[string]pki.Role{"postgres": pki.Reader},
		ArchiveEvery: 10 * time.Second, BackupEvery: time.Minute, TakeoverAfter: time.Minute, GCGrace: time.Hour, DroppedHour: time.Hour,
	}
}

// complete fills in defaults and checks the rest. Its error is a *ConfigError.
func (c *Config) complete() error {
	if err := c.fillIn(); err != nil {
		return &ConfigError{err}
	}
	return nil
}

// ConfigError is a mistake in how a node is to be run.
type ConfigError struct{ Err error }

func (e *ConfigError) Error() string { return e.Err.Error() }

// Unwrap gives the mistake.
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
	if c.Replicas < 0 {
		return fmt.Errorf("invalid --replicas %d: use 1 or more, or 0 for one replica per node up to 3", c.Replicas)
	}
	if err := c.addresses(); err != nil {
		return err
	}
	if err := c.completeLocalHistory(); err != nil {
		return err
	}
	return c.completeBudget()
}
