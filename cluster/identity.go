package cluster

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"everpage/cluster/catalog"
	"everpage/cluster/fsm"
	"everpage/wal/disk"
)

// identity is who this node is. It is the file identity.json.
type identity struct {
	Format    int    `json:"format"`
	ID        string `json:"id"`
	Name      string `json:"name"`
	Cluster   string `json:"cluster"`
	ClusterID string `json:"cluster_id,omitempty"` // empty until it is a member
	Raft      string `json:"raft,omitempty"`       // where it listened last
	Gossip    string `json:"gossip,omitempty"`
	Excluded  string `json:"excluded,omitempty"` // why it must not start again
}

const (
	identityFormat = 1
	identityFile   = "identity.json"
	cacheFile      = "state"
	chunksFile     = "chunks"
)

// loadIdentity reads who this node is, or makes it someone.
func loadIdentity(cfg *Config) (identity, error) {
	path := filepath.Join(cfg.Dir, identityFile)
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		if _, err := os.Stat(filepath.Join(cfg.Dir, "raft")); err == nil {
			return identity{}, fmt.Errorf("%s is missing, so the Raft log in that directory cannot be identified; restore the file, or use an empty directory", path)
		}
		if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
			return identity{}, err
		}
		id := identity{Format: identityFormat, ID: newID(), Name: cfg.Name, Cluster: cfg.Cluster}
		return id, id.save(cfg.Dir)
	}
	if err != nil {
		return identity{}, err
	}
	var id identity
	if err := json.Unmarshal(b, &id); err != nil {
		return id, fmt.Errorf("%s is corrupt: %w", path, err)
	}
	if id.Format > identityFormat {
		return id, fmt.Errorf("%s has format %d, but this release supports up to %d; use the newer release", path, id.Format, identityFormat)
	}
	if id.Name != cfg.Name || id.Cluster != cfg.Cluster {
		return id, fmt.Errorf("%s belongs to node %s of cluster %s, not to node %s of cluster %s; specify the original names, or use another directory",
			cfg.Dir, id.Name, id.Cluster, cfg.Name, cfg.Cluster)
	}
	return id, nil
}

func (id identity) save(dir string) error {
	b, err := json.MarshalIndent(id, "", "  ")
	if err != nil {
		return err
	}
	return disk.Replace(filepath.Join(dir, identityFile), append(b, '\n'))
}

// rememberAddresses saves where the node listens. They are only a preference for the next start, so a full disk is no error.
func (c *Cluster) rememberAddresses() error {
	before := c.id
	c.id.Raft, c.id.Gossip = c.raft.Address(), c.members.Address()
	if c.id == before {
		return nil
	}
	err := c.id.save(c.cfg.Dir)
	if disk.IsFull(err) {
		c.cfg.Logger.Warn("could not save the node's addresses", "error", err)
		return nil
	}
	return err
}

// loadCache reads the state that this node knew last; nil if there is none.
func loadCache(dir string) (*State, error) {
	b, err := os.ReadFile(filepath.Join(dir, cacheFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	s, err := fsm.Decode(b)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", filepath.Join(dir, cacheFile), err)
	}
	f, err := os.Open(filepath.Join(dir, chunksFile))
	if errors.Is(err, fs.ErrNotExist) {
		return s, nil
	}
	if err != nil {
		return nil, err
	}
	defer f.Close()
	if s.Inventory, err = catalog.Read(bufio.NewReader(f)); err != nil {
		return nil, fmt.Errorf("%s: %w", f.Name(), err)
	}
	return s, nil
}

// Kept reports whether a directory belongs to a cluster member, and returns the last known page addresses of the other
// members.
func Kept(dir string) (member bool, others []string, err error) {
	b, err := os.ReadFile(filepath.Join(dir, identityFile))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil, nil
	}
	if err != nil {
		return false, nil, err
	}
	var id identity
	if json.Unmarshal(b, &id) != nil || id.ClusterID == "" {
		return false, nil, nil // Start says what is wrong with it
	}
	s, err := loadCache(dir)
	if err != nil || s == nil {
		return true, nil, err
	}
	for _, n := range s.Nodes {
		if n.ID != id.ID {
			others = append(others, n.PageAddress)
		}
	}
	return true, others, nil
}

const (
	// cacheEvery bounds how often the state is written.
	cacheEvery = 200 * time.Millisecond
	// The inventory of chunks is large and changes with every table: it is written more rarely, and may be older than the state beside it.
	chunksEvery = 10 * time.Second
)

// kept is what of the state was written last.
type kept struct {
	index  uint64
	chunks *catalog.Catalog
	at     time.Time // of chunks
}

// keepCache keeps the state beside the log, since the log is readable only with a majority of the voters.
func (c *Cluster) keepCache(ctx context.Context) error {
	s := c.newer(c.machine.State())
	k := kept{index: s.Index, chunks: s.Inventory}
	if c.cached.Load() == nil {
		k = kept{}
	}
	for {
		_, changed := c.Watch()
		late := c.writeCache(&k, false)
		select {
		case <-ctx.Done():
		case <-time.After(late):
		case <-changed:
			select {
			case <-ctx.Done():
			case <-time.After(cacheEvery):
			}
		}
		if ctx.Err() != nil {
			c.writeCache(&k, true)
			return ctx.Err()
		}
	}
}

// SaveState makes the current state durable. After a restart the node has at least that state, even without a quorum.
func (c *Cluster) SaveState() error {
	c.saving.Lock()
	defer c.saving.Unlock()
	s := *c.newer(c.machine.State())
	s.Inventory = nil
	b, err := s.Encode()
	if err != nil {
		return err
	}
	return disk.Replace(filepath.Join(c.cfg.Dir, cacheFile), b)
}

// writeCache writes what is newer than what was kept, and answers when it wants to be called again.
func (c *Cluster) writeCache(k *kept, last bool) time.Duration {
	s := c.newer(c.machine.State()) // with what is sealed in it
	if s.Index <= k.index && s.Inventory == k.chunks {
		return time.Hour
	}
	err := func() error {
		if s.Index > k.index {
			if err := c.SaveState(); err != nil {
				return err
			}
			k.index = s.Index
		}
		if s.Inventory == k.chunks || (time.Since(k.at) < chunksEvery && !last) {
			return nil
		}
		list := s.Inventory
		if list == nil {
			list = &catalog.Catalog{}
		}
		var b bytes.Buffer
		if _, err := list.WriteTo(&b); err != nil {
			return err
		}
		k.at = time.Now()
		if err := disk.Replace(filepath.Join(c.cfg.Dir, chunksFile), b.Bytes()); err != nil {
			return err
		}
		k.chunks = s.Inventory
		return nil
	}()
	c.report("saving the cluster state", err) // reads continue, and the Raft log has the state
	return max(cacheEvery, chunksEvery-time.Since(k.at))
}
