package overlay

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/cespare/xxhash/v2"

	"everpage/wal/pg"
)

const (
	mismatchesFile = metaDir + "/mismatches.json"
	maxMismatches  = 100
	maxSuspects    = 1024
)

// mismatches records the pages that differ from the nodes'.
type mismatches struct {
	mu       sync.Mutex
	found    []mismatch
	saved    int // how many of them are durable
	suspects map[pg.PageKey]suspect
	prunedAt pg.LSN // the redo pointer at which old suspects were last removed
}

// mismatch is an entry of mismatchesFile.
type mismatch struct {
	File  string         `json:"file"`
	Block pg.BlockNumber `json:"block"` // in its fork
	LSN   pg.LSN         `json:"lsn"`   // of the local page
}

// suspect is a local page that lacks a change which the nodes have.
type suspect struct {
	hash uint64
	due  pg.LSN // a checkpoint that begins after this position must write the change
}

// outlastsCheckpoint notes a suspect, and reports whether a later checkpoint has left it unchanged.
func (m *mismatches) outlastsCheckpoint(key pg.PageKey, page pg.Page, base, redo pg.LSN) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	hash := xxhash.Sum64(page)
	if s, known := m.suspects[key]; known && s.hash == hash {
		return redo > s.due
	}
	if len(m.suspects) == maxSuspects && redo > m.prunedAt {
		maps.DeleteFunc(m.suspects, func(_ pg.PageKey, s suspect) bool { return s.due < m.prunedAt })
		m.prunedAt = redo
	}
	if len(m.suspects) < maxSuspects {
		m.suspects[key] = suspect{hash: hash, due: max(base, redo)}
	}
	return false
}

// recordMismatch reports a victim, unless it has been written, truncated or removed during the comparison.
func (f *File) recordMismatch(block pg.BlockNumber, lsn, remoteLSN pg.LSN) {
	f.mu.RLock()
	untouched := f.victims.has[block] && !f.gone
	entry := mismatch{File: f.path, Block: f.seg.first() + block, LSN: lsn}
	f.mu.RUnlock()
	if untouched && f.dir.mismatches.add(entry) {
		f.dir.o.Log.Error("page differs from the nodes' version and stays local",
			"file", entry.File, "block", entry.Block, "lsn", lsn, "node_lsn", remoteLSN, "base", f.dir.Base().LSN)
	}
}

// add reports whether the page is new and there was room for it.
func (m *mismatches) add(entry mismatch) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	samePage := func(other mismatch) bool { return other.File == entry.File && other.Block == entry.Block }
	if len(m.found) >= maxMismatches || slices.ContainsFunc(m.found, samePage) {
		return false
	}
	m.found = append(m.found, entry)
	return true
}

// saveMismatches makes new entries durable. A failure must not stop eviction, so the next call tries again.
func (d *Dir) saveMismatches() {
	if err := d.mismatches.save(d.disk); err != nil {
		d.o.Log.Warn("could not record the pages that differ from the nodes' version", "error", err)
	}
}

func (m *mismatches) save(d disk) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.saved == len(m.found) {
		return nil
	}
	content, err := json.Marshal(m.found)
	if err != nil {
		return err
	}
	if err := replaceFile(d, mismatchesFile, content); err != nil {
		return err
	}
	m.saved = len(m.found)
	return nil
}

func (d *Dir) loadMismatches() error {
	m := &d.mismatches
	m.suspects = map[pg.PageKey]suspect{}
	content, err := readFile(d.disk, mismatchesFile)
	if err != nil {
		return ignoreMissing(err)
	}
	if err := json.Unmarshal(content, &m.found); err != nil {
		return fmt.Errorf("%s: %w", mismatchesFile, err)
	}
	m.saved = len(m.found)
	return nil
}

// Mismatch describes the pages that eviction has found to differ from the nodes'. It is empty if there are none.
func (d *Dir) Mismatch() string {
	m := &d.mismatches
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.found) == 0 {
		return ""
	}
	first := fmt.Sprintf("block %d of %s at LSN %s", m.found[0].Block, m.found[0].File, m.found[0].LSN)
	switch len(m.found) {
	case 1:
		return "1 page differs from the nodes' version: " + first
	case maxMismatches:
		return fmt.Sprintf("at least %d pages differ from the nodes' version, first %s", maxMismatches, first)
	}
	return fmt.Sprintf("%d pages differ from the nodes' version, first %s", len(m.found), first)
}
