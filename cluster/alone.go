package cluster

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"everpage/cluster/fsm"
	"everpage/cluster/raft"
	"everpage/wal/disk"
)

// MakeAlone turns a stopped node's last known state into a single-node cluster, after the permanent loss of a quorum.
// That lacks the given sources. It returns the names of the removed members, and is idempotent.
func MakeAlone(cfg Config, sources []string, slot func(name string) (string, error)) (lost []string, err error) {
	if _, err := os.Stat(filepath.Join(cfg.Dir, identityFile)); errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%s is not the data directory of a node", cfg.Dir)
	}
	id, err := loadIdentity(&cfg)
	if err != nil {
		return nil, err
	}
	next, err := raft.MakeAlone(raft.Options{ID: id.ID, Dir: filepath.Join(cfg.Dir, "raft"), Logger: cfg.Logger}, func(s *fsm.State) (*fsm.State, error) {
		for _, n := range s.Nodes {
			if n.ID != id.ID {
				lost = append(lost, n.Name)
			}
		}
		s, err := fsm.Abandon(s, id.ID, sources)
		if err != nil {
			return nil, err
		}
		return s.Alone(id.ID, newID(), slot)
	})
	if err != nil {
		return nil, err
	}
	// What the log says counts from here on. Where this ends early the next start puts the rest right.
	b, err := next.Encode()
	if err != nil {
		return nil, err
	}
	if err := disk.Replace(filepath.Join(cfg.Dir, cacheFile), b); err != nil {
		return nil, err
	}
	id.ClusterID = next.ID
	id.Excluded = "" // from the old cluster
	return lost, id.save(cfg.Dir)
}

// renamed takes over the id that the cluster got when this node was made its only one.
func (c *Cluster) renamed() error {
	s := c.machine.State()
	if c.id.ClusterID == "" || !slices.Contains(s.Former, c.id.ClusterID) {
		return nil
	}
	c.id.ClusterID = s.ID
	return c.id.save(c.cfg.Dir)
}
