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
	unsaved  bool
	suspects map[pg.PageKey]suspect
	prunedAt pg.LSN // the redo pointer at which old suspects were last removed
}

// mismatch is an entry of mismatchesFile.
type mismatch struct {
	File  string         `json:"file"`
	Block pg.BlockNumber `json:"block"` // in its fork
	LSN   pg.LSN         `json:"lsn"`   // of the local page

	Corrupt bool `json:"corrupt,omitempty"` // the local page fails its checksum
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
func (f *File) recordMismatch(block pg.BlockNumber, lsn, remoteLSN pg.LSN, corrupt bool) {
	f.mu.RLock()
	untouched := f.victims.has[block] && !f.gone
	entry := mismatch{File: f.path, Block: f.seg.first() + block, LSN: lsn, Corrupt: corrupt}
	f.mu.RUnlock()
	if untouched && f.dir.mismatches.add(entry) {
		f.dir.o.Log.Error("page differs from the nodes' version and stays local",
			"file", entry.File, "block", entry.Block, "lsn", lsn, "node_lsn", remoteLSN, "base", f.dir.Base().LSN, "fails_checksum", corrupt)
	}
}

// add reports whether the entry is news, and there was room for it. Each of the two kinds has its own room. Release 0.7
// did not tell them apart, so a known page may turn out to be corrupt.
func (m *mismatches) add(entry mismatch) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	samePage := func(other mismatch) bool { return other.File == entry.File && other.Block == entry.Block }
	i := slices.IndexFunc(m.found, samePage)
	switch {
	case i >= 0 && entry.Corrupt && !m.found[i].Corrupt && m.found[i].LSN == entry.LSN:
		m.found[i] = entry
	case i >= 0, len(m.ofKind(entry.Corrupt)) >= maxMismatches:
		return false
	default:
		m.found = append(m.found, entry)
	}
	m.unsaved = true
	return true
}

// ofKind requires m.mu.
func (m *mismatches) ofKind(corrupt bool) []mismatch {
	return slices.DeleteFunc(slices.Clone(m.found), func(entry mismatch) bool { return entry.Corrupt != corrupt })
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
	if !m.unsaved {
		return nil
	}
	content, err := json.Marshal(m.found)
	if err != nil {
		return err
	}
	if err := replaceFile(d, mismatchesFile, content); err != nil {
		return err
	}
	m.unsaved = false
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
	return nil
}

// Mismatch describes the pages that eviction has found to differ from the nodes', apart from those of Corruption. It is
// empty if there are none.
func (d *Dir) Mismatch() string {
	return d.mismatches.describe(false, "page differs from the nodes' version", "pages differ from the nodes' version")
}

// Corruption describes the local pages that eviction has found to fail their checksums. It is empty if there are none.
func (d *Dir) Corruption() string {
	return d.mismatches.describe(true, "page on its disk fails its checksum", "pages on its disk fail their checksums")
}

func (m *mismatches) describe(corrupt bool, one, several string) string {
	m.mu.Lock()
	defer m.mu.Unlock()
	found := m.ofKind(corrupt)
	if len(found) == 0 {
		return ""
	}
	first := fmt.Sprintf("block %d of %s at LSN %s", found[0].Block, found[0].File, found[0].LSN)
	switch {
	case len(found) == 1:
		return fmt.Sprintf("1 %s: %s", one, first)
	case len(found) >= maxMismatches:
		return fmt.Sprintf("at least %d %s, first %s", maxMismatches, several, first)
	}
	return fmt.Sprintf("%d %s, first %s", len(found), several, first)
}
