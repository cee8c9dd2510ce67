package overlay

import "everpage/wal/pg"

// This file remembers roughly which LSN each written page has, so that a sweep need not read it to pass it over. That is only a
// hint: the comparison reads the page.

// stamp is an LSN in units of stampUnit, without its high bits. 0 stands for an unknown one.
type stamp uint16

const (
	stampUnit = 256 << 10
	stampSpan = stampUnit << 16 // after which stamps repeat
)

func stampOf(lsn pg.LSN) stamp { return stamp(lsn / stampUnit) }

// noteLSN requires u.mu.
func (u *pageUses) noteLSN(block pg.BlockNumber, lsn pg.LSN) {
	u.newest = max(u.newest, lsn)
	first := block - block%rangePages
	if u.stamps == nil {
		u.stamps = map[pg.BlockNumber]*[rangePages]stamp{}
	}
	if u.stamps[first] == nil {
		u.stamps[first] = new([rangePages]stamp)
	}
	u.stamps[first][block%rangePages] = stampOf(lsn)
}

// isLaterThan reports whether a page is later than an LSN, if its stamp tells. One that is 16 GB older than the file's newest page
// may be taken for a recent one.
func (u *pageUses) isLaterThan(block pg.BlockNumber, lsn pg.LSN) (isLater, isKnown bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	stamps := u.stamps[block-block%rangePages]
	if stamps == nil || stamps[block%rangePages] == 0 {
		return false, false
	}
	if u.newest >= lsn+stampSpan { // every page would seem later
		return false, false
	}
	age := stampOf(u.newest) - stamps[block%rangePages]
	unit := u.newest/stampUnit - pg.LSN(age)
	return unit > lsn/stampUnit, unit != lsn/stampUnit
}

// dropStamp requires u.mu.
func (u *pageUses) dropStamp(block pg.BlockNumber) {
	first := block - block%rangePages
	stamps := u.stamps[first]
	if stamps == nil {
		return
	}
	stamps[block%rangePages] = 0
	if *stamps == [rangePages]stamp{} {
		delete(u.stamps, first)
	}
}
