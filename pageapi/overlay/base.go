package overlay

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"

	"everpage/wal/pg"
)

// Base is the position at which the nodes have an overlay's remote pages. It starts at the origin, and Advance moves it.
type Base struct {
	Branch uint32 `json:"branch"`
	LSN    pg.LSN `json:"lsn"`
	// Fingerprint identifies the history up to the position. This package only stores it.
	Fingerprint json.RawMessage `json:"fingerprint,omitempty"`
	// Final is set once eviction has ended.
	Final bool `json:"final,omitempty"`
}

// ReadBase reads the base of an overlay, which another process may have open.
func ReadBase(dir string) (Base, error) {
	origin, err := ReadOrigin(dir)
	if err != nil {
		return Base{}, err
	}
	disk, err := openDisk(dir)
	if err != nil {
		return Base{}, err
	}
	defer disk.close()
	return readBase(disk, origin)
}

func readBase(d disk, origin Origin) (Base, error) {
	content, err := readFile(d, baseFile)
	if errors.Is(err, fs.ErrNotExist) {
		return Base{Branch: origin.Branch, LSN: origin.LSN, Fingerprint: origin.Fingerprint}, nil
	}
	if err != nil {
		return Base{}, err
	}
	var base Base
	if err := json.Unmarshal(content, &base); err != nil {
		return Base{}, fmt.Errorf("%s: %w", baseFile, err)
	}
	return base, nil
}

// Base returns the current base.
func (d *Dir) Base() Base { return *d.base.Load() }

// storeBase makes a base durable. d.evicting is held.
//
// If the file was replaced but not synced, a crash may leave either base. Both are valid for the pages that are remote
// now, but a page that is evicted later would fit only one. So eviction then fails until the overlay is opened again.
func (d *Dir) storeBase(base Base) error {
	content, err := json.Marshal(base)
	if err != nil {
		return err
	}
	if err := replaceFile(d.disk, baseFile, content); err != nil {
		if stored, readErr := readBase(d.disk, d.origin); readErr == nil && stored.LSN == d.Base().LSN {
			return err
		}
		d.baseUnknown = fmt.Errorf("could not write %s, so no page is evicted until the directory is mounted again: %w", baseFile, err)
		return d.baseUnknown
	}
	return nil
}

// ErrNoEviction indicates that an overlay has no limit, or that StopEvicting was called.
var ErrNoEviction = errors.New("the overlay does not evict pages")

func (d *Dir) evicts() bool { return d.origin.Limit > 0 && !d.Base().Final }

// checkEvicting fails unless pages may be evicted and the base may move. d.evicting is held.
func (d *Dir) checkEvicting() error {
	if !d.evicts() {
		return ErrNoEviction
	}
	return d.baseUnknown
}

// StopEvicting ends eviction permanently. The base stays where it is.
func (d *Dir) StopEvicting() error {
	d.evicting.Lock()
	defer d.evicting.Unlock()
	base := d.Base()
	if d.origin.Limit == 0 || base.Final {
		return nil
	}
	if err := d.reserve.resize(0); err != nil {
		return err
	}
	base.Final = true
	if err := d.storeBase(base); err != nil {
		return err
	}
	d.base.Store(&base)
	return nil
}

// Sizes are the numbers of blocks in the main forks that the nodes have at a base.
type Sizes map[pg.RelFileLocator]pg.BlockNumber

// of returns the number of blocks in one file. It is 0 for other forks than the main one.
func (z Sizes) of(s segment) pg.BlockNumber {
	if s.Fork != pg.MainFork {
		return 0
	}
	blocks, _ := segmentBlocks(z[s.RelFileLocator], s.number)
	return blocks
}
