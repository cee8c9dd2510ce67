package archive

import (
	"cmp"
	"context"
	"errors"

	"everpage/backup/store"
	"everpage/wal"
	"everpage/wal/pg"
)

// Download reads the WAL that survives in an archive. It treats a corrupt object like a missing one. The archive may be
// in use, so that pieces give way to whole segments meanwhile.
type Download struct {
	Store     store.Store
	Inventory *Inventory // Copy replaces it with newer ones, which lack the corrupt objects
	Dir       string     // for temporary files
	Jobs      int        // segments that are downloaded ahead concurrently; 0 means one
	AheadTo   pg.LSN     // unless it is 0, later WAL is downloaded only when Copy reaches it

	Corrupt []Damage // found so far
}

// downloadAttempts is how often a read may fail at one position although no object proves to be corrupt.
const downloadAttempts = 3

// Copy passes the WAL of a history to write, from an LSN up to limit or the first gap, and returns where it stopped. An
// error means that the store or write has failed, and says nothing about lost WAL.
func (d *Download) Copy(ctx context.Context, history wal.History, from, limit pg.LSN, write func(at pg.LSN, p []byte) error) (pg.LSN, error) {
	at := from
	for attempt := 1; ; attempt++ {
		reached, err := d.copyListed(ctx, history, at, limit, write)
		if reached > at {
			at = reached
			attempt = 1
		}
		switch {
		case err == nil && (at >= min(limit, d.Inventory.Last(history.Timeline)) || attempt > 1):
			return at, nil
		case err == nil: // a second listing must confirm the gap
		case store.IsDamage(err), errors.Is(err, store.ErrTruncated):
			found, checkErr := d.findCorrupt(ctx, history, at)
			if checkErr != nil {
				return at, checkErr
			}
			if !found && attempt >= downloadAttempts {
				return at, err
			}
		default:
			return at, err
		}
		if err := d.listAgain(ctx); err != nil {
			return at, err
		}
	}
}

func (d *Download) copyListed(ctx context.Context, history wal.History, at, limit pg.LSN, write func(pg.LSN, []byte) error) (pg.LSN, error) {
	src := NewSource(ctx, d.Store, d.Inventory, history, d.Dir)
	defer src.Close()
	src.jobs = max(d.Jobs, 1)
	src.aheadTo = min(cmp.Or(d.AheadTo, limit), limit)
	buf := make([]byte, 1<<20)
	for end := min(limit, d.Inventory.End(history, at)); at < end; {
		n, err := src.ReadWAL(buf[:min(pg.LSN(len(buf)), end-at)], at)
		if err != nil {
			return at, err
		}
		if err := write(at, buf[:n]); err != nil {
			return at, err
		}
		at += pg.LSN(n)
	}
	return at, nil
}

// findCorrupt checks the objects of the segment that could not be read.
func (d *Download) findCorrupt(ctx context.Context, history wal.History, at pg.LSN) (found bool, _ error) {
	inv := d.Inventory
	tli, _ := inv.best(history, at)
	for _, o := range inv.cover(key{tli, inv.ID.SegmentSize.Number(at)}) {
		err := checkObject(ctx, d.Store, inv.ID, o)
		if errors.Is(err, store.ErrCorrupt) {
			d.Corrupt = append(d.Corrupt, Damage{o.name, err})
			found = true
		} else if err != nil && !store.IsDamage(err) {
			return found, err
		}
	}
	return found, nil
}

func (d *Download) listAgain(ctx context.Context) error {
	inv, err := List(ctx, d.Store, d.Inventory.ID)
	if err != nil {
		return err
	}
	for _, damage := range d.Corrupt {
		o, _ := inv.ID.parse(damage.Name)
		inv.remove(o)
	}
	d.Inventory = inv
	return nil
}

// Beyond returns the end of all archived WAL of a timeline, intact or not, and names what is wrong at a gap.
func (d *Download) Beyond(tli pg.TimelineID, gap pg.LSN) (end pg.LSN, cause string) {
	id := d.Inventory.ID
	end = d.Inventory.Last(tli)
	cause = id.segmentName(tli, id.SegmentSize.Number(gap)) + " is missing or incomplete"
	for _, damage := range d.Corrupt {
		o, _ := id.parse(damage.Name)
		if o.timeline != tli {
			continue
		}
		end = max(end, o.end(id.SegmentSize))
		if o.begin(id.SegmentSize) <= gap && gap < o.end(id.SegmentSize) {
			cause = o.name + " is corrupt"
		}
	}
	return end, cause
}
