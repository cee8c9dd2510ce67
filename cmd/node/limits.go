package node

import (
	"errors"
	"fmt"
	"time"

	"everpage/wal/pg"
)

const (
	leastBudget = 16 << 20
	// spoolPiece is how much of a WAL segment's space is taken at once where the whole would be too much.
	spoolPiece = 1 << 20
	// backupBytes is how much WAL makes an upload worth it before its time. Layers of less WAL compress much worse.
	backupBytes = 8 << 30
)

// completeLocalHistory checks the length of the local history, and has pages uploaded in time to leave the disk.
func (c *Config) completeLocalHistory() error {
	switch {
	case c.LocalHistory == 0:
		return nil
	case c.Store == "":
		return errors.New("--local-history requires --store: older versions are read from the object store")
	case c.LocalHistory < time.Second:
		return fmt.Errorf("invalid --local-history %s: use at least 1s, or 0 to keep all history on this node", c.LocalHistory)
	}
	c.BackupEvery = min(c.BackupEvery, c.LocalHistory)
	return nil
}

// completeBudget checks a budget and fits to it what else takes disk space by its size.
func (c *Config) completeBudget() error {
	switch {
	case c.DiskBudget == 0:
		return nil
	case c.Store == "":
		return errors.New("--disk-budget requires --store: evicted pages are read from the object store")
	case c.DiskBudget < leastBudget:
		return fmt.Errorf("invalid --disk-budget %s: must be at least %s", pg.FormatSize(c.DiskBudget), pg.FormatSize(leastBudget))
	}
	// Tables lie over each other before they are merged, and none of that can be evicted piece by piece.
	c.RunBytes = min(c.RunBytes, max(int64(c.DiskBudget/64), 512<<10))
	c.SpoolKeep = min(c.SpoolKeep, c.DiskBudget/16)
	return nil
}

// spare is what the store keeps back for when the disk is full; 0: what it keeps back by itself.
func (c *Config) spare() int64 {
	if c.Temporary != nil { // it need not go on with a full disk
		return 1 << 20
	}
	return int64(min(c.DiskBudget/32, 32<<20))
}

// backupBytes is after how much WAL what is new is uploaded before its time: with a budget it can't be evicted before.
func (c *Config) backupBytes() uint64 {
	if c.DiskBudget == 0 {
		return backupBytes
	}
	return min(backupBytes, c.DiskBudget/16)
}

// spoolReserve is how much of a WAL segment's space is taken at once; 0: all of it.
func (c *Config) spoolReserve() int64 {
	if c.DiskBudget == 0 && c.Temporary == nil {
		return 0
	}
	return spoolPiece
}
