package follow

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/peer"
	"everpage/wal/disk"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// copyMetadata makes branches here of what every node keeps whole, from nodes that have it, each after the one that it forked off. The slot is made before, so that
// the primary keeps the WAL that comes behind.
func (f *Follower) copyMetadata(ctx context.Context, line []target) error {
	f.set(stateImporting, "")
	if len(f.store.Branches()) == 0 {
		if err := os.RemoveAll(f.opt.Spool); err != nil {
			return err
		}
	}
	if !fsm.Retired(f.cluster.State(), f.cluster.ID()) { // its slot may have been dropped for good
		// A primary that is down must not keep its history on too few nodes. The slot is then made when it returns, and
		// the other nodes supply the WAL in between.
		if err := f.slots.ensure(ctx, line[len(line)-1]); err != nil && !stream.Passing(err) {
			return err
		}
	}
	for _, st := range line {
		if _, here := f.store.Progress(st.Branch); here {
			continue
		}
		if err := f.copyBranch(ctx, st); err != nil {
			return err
		}
	}
	return nil
}

func (f *Follower) copyBranch(ctx context.Context, st target) error {
	if err := f.store.Flush(); err != nil { // another branch may have been fed from that timeline's spool
		return err
	}
	if err := removeTimeline(st.spool(f.opt.Spool), st); err != nil {
		return err
	}
	var errs []error
	for _, address := range peer.Others(f.cluster) {
		r, err := f.peers.Metadata(ctx, address, st.Branch)
		if err == nil {
			p, err := f.store.ImportMetadata(ctx, st.Branch, r)
			if err == nil {
				f.log.Info("copied the lineage's metadata; its pages are copied next", "branch", st.Branch, "of", address, "readable", p.Readable)
				return nil
			}
			errs = append(errs, err)
			continue
		}
		errs = append(errs, err)
	}
	return fmt.Errorf("could not copy lineage %d from any other node: %w", st.Branch, errors.Join(errs...))
}

// fill takes WAL into the spool from other nodes, from its end, or from first where it is empty, up to the furthest that any of them has. It never goes back:
// what is there already is compared.
func (f *feed) fill(ctx context.Context) error {
	var errs []error
	for _, address := range peer.Others(f.cluster) {
		errs = append(errs, f.fillFrom(ctx, address, false))
	}
	return errors.Join(errs...)
}

// fillFrom takes WAL from one node; with follow it goes on as that node gets more.
func (f *feed) fillFrom(ctx context.Context, address string, follow bool) error {
	at, err := f.spool.Sync()
	if err != nil {
		return err
	}
	if at == 0 {
		at = f.first
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	r, err := f.peers.WAL(ctx, address, f.st.Branch, f.spool.Timeline(), at, follow)
	if err != nil {
		return err
	}
	for {
		more, err := r.Next()
		if err != nil {
			return err
		}
		if !more {
			_, err := f.spool.Sync()
			return err
		}
		if err := f.spool.Append(r.At, r.Bytes); err != nil {
			return fmt.Errorf("WAL of node %s: %w", address, err)
		}
		if r.At+pg.LSN(len(r.Bytes)) < r.Durable && !follow {
			continue
		}
		if _, err := f.spool.Sync(); err != nil {
			return err
		}
	}
}

// spoolStart says from where on this node has WAL of a branch that forked off here, or came from the store. The file copied.json lists them; of branches that were
// copied from other nodes the store itself says it, in the same step that makes them known.
type spoolStart struct {
	Branch uint32 `json:"branch"`
	At     pg.LSN `json:"at"`
}

const copiedFile = "copied.json"

func readCopied(dir string) (list []spoolStart) {
	b, err := os.ReadFile(filepath.Join(dir, copiedFile))
	if err == nil {
		err = json.Unmarshal(b, &list)
	}
	if err != nil {
		return nil
	}
	return list
}

// MarkCopy notes in a data directory that a node has WAL of a branch from an LSN on only.
func MarkCopy(dir string, branch uint32, at pg.LSN) error {
	list := slices.DeleteFunc(readCopied(dir), func(x spoolStart) bool { return x.Branch == branch })
	b, err := json.Marshal(append(list, spoolStart{branch, at}))
	if err != nil {
		return err
	}
	return disk.Replace(filepath.Join(dir, copiedFile), b)
}

// copied tells whether the branch began here at at, so that nothing of its WAL before that was ever relied on here.
func (f *Follower) copied(branch uint32, at pg.LSN) bool {
	if p, ok := f.store.Progress(branch); ok && p.Copied != 0 && p.Copied == at {
		return true
	}
	return slices.Contains(readCopied(f.opt.Data), spoolStart{branch, at})
}
