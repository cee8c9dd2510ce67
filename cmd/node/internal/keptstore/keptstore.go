// Package keptstore has the chunks of a source's kept files on one host. They are sealed with the cluster's key.
//
// The cluster state names the chunks by their hashes, so any copy is right, and a host gets a missing one from any other.
package keptstore

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"sync"
	"time"

	"everpage/cluster"
	"everpage/cluster/fsm"
	"everpage/cmd/internal/keptfiles"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/peer"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/disk"
	"everpage/wal/retry"
)

const (
	// grace is how long a chunk is kept that no record names. One may be on its way.
	grace = 2 * time.Minute
	// Each chunk is verified after verifyEvery, and sealed again if the key has changed.
	verifyEvery = time.Minute
	roundPause  = time.Second
	peerTimeout = 5 * time.Second

	subject = "store the kept files of everpage primary"
)

// Store is safe for concurrent use.
type Store struct {
	Dir     string
	Cluster *cluster.Cluster
	Secrets cluster.Secrets
	Peers   *peer.Peers

	mu sync.Mutex // serializes changes of the directory
}

var hashPattern = regexp.MustCompile(`^[0-9a-f]{64}$`)

// Put stores a chunk durably.
func (s *Store) Put(chunk []byte) error {
	sealed, err := s.Secrets.Seal(magic + string(chunk))
	if err != nil {
		return err
	}
	file := filepath.Join(s.Dir, keptfiles.Hash(chunk))
	s.mu.Lock()
	defer s.mu.Unlock()
	if stored, _ := os.ReadFile(file); string(stored) == sealed { // any other is replaced
		return os.Chtimes(file, time.Time{}, time.Now())
	}
	return disk.Create(file, []byte(sealed))
}

// magic precedes a chunk, which in a cluster without a key could otherwise look sealed.
const magic = "kept 1\n"

// Get returns this host's copy of a chunk.
func (s *Store) Get(hash string) ([]byte, error) {
	if !hashPattern.MatchString(hash) {
		return nil, fs.ErrNotExist
	}
	sealed, err := os.ReadFile(filepath.Join(s.Dir, hash))
	if err != nil {
		return nil, err
	}
	text, err := s.Secrets.Unseal(string(sealed))
	if err != nil {
		return nil, err
	}
	chunk := []byte(text[min(len(magic), len(text)):])
	if keptfiles.Hash(chunk) != hash {
		return nil, fmt.Errorf("the chunk %s is corrupt", hash)
	}
	return chunk, nil
}

// Find returns a chunk from this host or another.
func (s *Store) Find(ctx context.Context, hash string) ([]byte, error) {
	chunk, err := s.Get(hash)
	for _, node := range s.Cluster.State().Nodes {
		if alive, _ := s.Cluster.Alive(node.ID); err != nil && alive && node.ID != s.Cluster.ID() {
			chunk, err = s.ask(ctx, node.ID, hash)
		}
	}
	return chunk, err
}

func (s *Store) ask(ctx context.Context, node, hash string) ([]byte, error) {
	conn, err := s.Peers.Conn(s.Cluster.PageAddress(node))
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	resp, err := pb.NewAdminServiceClient(conn).GetKeptChunk(ctx, &pb.GetKeptChunkRequest{Hash: hash})
	if err == nil && keptfiles.Hash(resp.Chunk) != hash {
		err = fmt.Errorf("another node has sent a corrupt chunk %s", hash)
	}
	return resp.GetChunk(), err
}

// Run keeps the chunks that the cluster state names, and deletes the others, until ctx ends.
func (s *Store) Run(ctx context.Context, duties *duty.Board) error {
	verified := map[string]time.Time{}
	for {
		names, _ := os.ReadDir(s.Dir) // it may not exist yet
		hasWork := func(state *cluster.State) bool { return len(names) > 0 || len(fsm.KeptOf(state).Parts) > 0 }
		state, err := s.Cluster.Until(ctx, hasWork)
		if err != nil {
			return nil
		}
		wanted := fsm.KeptOf(state).Chunks()
		err = errors.Join(s.complete(ctx, wanted, verified), s.collect(ctx, wanted))
		duties.Report(duty.Maintain, subject, err)
		if retry.Sleep(ctx, retry.UntilTick(roundPause)) != nil {
			return nil
		}
	}
}

// complete stores the wanted chunks that were not verified recently. It updates verified.
func (s *Store) complete(ctx context.Context, wanted []string, verified map[string]time.Time) error {
	maps.DeleteFunc(verified, func(_ string, at time.Time) bool { return time.Since(at) > verifyEvery })
	for _, hash := range wanted {
		if _, isVerified := verified[hash]; isVerified {
			continue
		}
		chunk, err := s.Find(ctx, hash)
		if err != nil {
			return fmt.Errorf("no node that responds has all kept files: %w", err)
		}
		if err := s.Put(chunk); err != nil {
			return err
		}
		verified[hash] = time.Now()
	}
	return nil
}

// collect deletes the chunks that have not been wanted for a while.
func (s *Store) collect(ctx context.Context, wanted []string) error {
	if len(s.garbage(wanted)) == 0 {
		return nil
	}
	if err := s.Cluster.ReadBarrier(ctx); err != nil { // this node may lag
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	var errs []error
	for _, name := range s.garbage(fsm.KeptOf(s.Cluster.State()).Chunks()) {
		errs = append(errs, os.Remove(filepath.Join(s.Dir, name)))
	}
	return errors.Join(errs...)
}

func (s *Store) garbage(wanted []string) (names []string) {
	entries, _ := os.ReadDir(s.Dir) // it may not exist yet
	for _, e := range entries {
		if info, err := e.Info(); err == nil && time.Since(info.ModTime()) > grace && !slices.Contains(wanted, e.Name()) {
			names = append(names, e.Name())
		}
	}
	return names
}
