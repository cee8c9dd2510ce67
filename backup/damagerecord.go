package backup

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"everpage/backup/store"
	"everpage/wal/disk"
)

// DamageRecord remembers which parts of a source's objects are proven to be missing or corrupt, so that a node does not
// download them again and again. An object has several layers or manifests, and each has its own proof.
//
// A proof stands until the object changes, or until the backup no longer needs it. The record only spares work: reads of
// pages never rely on it. It is safe for concurrent use, and a nil record remembers nothing.
type DamageRecord struct {
	path    string
	log     *slog.Logger
	changed func()

	mu       sync.Mutex
	proofs   map[objectPart]damageProof
	intact   map[objectPart]time.Time // the other parts of suspected objects, and when a repair read them
	suspects map[string]bool          // objects on which reads have failed; false once a repair has taken them
}

// objectPart is a range of an object, or all of it if Length is 0.
type objectPart struct {
	Object         string
	Offset, Length int64
}

func (l Layer) part() objectPart { return objectPart{l.Object, l.Offset, l.Length} }

// objectState changes when an object is deleted or put back. Only Missing is known if its header is corrupt.
type objectState struct {
	Missing  bool
	Size     int64
	Modified int64 // nanoseconds since 1970
}

// damageProof is the damage of one part. As an error, it satisfies store.IsDamage.
type damageProof struct {
	Part           objectPart
	State          objectState
	Cause          string
	Since, Checked time.Time // when it was proven first and last
}

func (p damageProof) Error() string { return p.Cause }

func (p damageProof) Unwrap() error {
	if p.State.Missing {
		return &store.Error{Op: "get", Name: p.Part.Object, Kind: store.ErrNotExist}
	}
	return &store.Error{Op: "get", Name: p.Part.Object, Kind: store.ErrCorrupt}
}

// A service or a file system can heal an object without changing its date. A proof is therefore repeated at intervals that
// grow with its age, within these bounds.
const (
	shortestProof = time.Hour
	longestProof  = 24 * time.Hour
)

func (p damageProof) expired() bool {
	lifetime := min(max(2*p.Checked.Sub(p.Since), shortestProof), longestProof)
	return time.Since(p.Checked).Abs() >= lifetime
}

// OpenDamageRecord reads the record in a file, which need not exist. It calls changed, which must not block, when a repair
// is due because a download has met new damage, or has found an object put back.
func OpenDamageRecord(path string, log *slog.Logger, changed func()) *DamageRecord {
	d := &DamageRecord{
		path: path, log: log, changed: changed,
		proofs: map[objectPart]damageProof{}, intact: map[objectPart]time.Time{}, suspects: map[string]bool{},
	}
	if err := d.load(); err != nil && !errors.Is(err, fs.ErrNotExist) {
		log.Warn("could not read the record of damaged objects; their damage will be proven again", "error", err)
	}
	return d
}

func (d *DamageRecord) load() error {
	text, err := os.ReadFile(d.path)
	if err != nil {
		return err
	}
	var proofs []damageProof
	if err := json.Unmarshal(text, &proofs); err != nil {
		return err
	}
	for _, p := range proofs {
		d.proofs[p.Part] = p
	}
	return nil
}

// save writes the file. The caller holds mu. A failure only costs another proof after a restart.
func (d *DamageRecord) save() {
	if err := d.write(); err != nil {
		d.log.Warn("could not save the record of damaged objects", "error", err)
	}
}

func (d *DamageRecord) write() error {
	if len(d.proofs) == 0 {
		return os.RemoveAll(d.path)
	}
	text, err := json.Marshal(slices.Collect(maps.Values(d.proofs)))
	if err != nil {
		return err
	}
	return disk.Replace(d.path, text)
}

// Objects returns the sorted names of the objects with proven damage.
func (d *DamageRecord) Objects() []string {
	if d == nil {
		return nil
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	var names []string
	for part := range d.proofs {
		names = append(names, part.Object)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// Err returns the proven damage of a layer, or nil. It makes no request.
func (d *DamageRecord) Err(l Layer) error {
	if p, ok := d.proof(l.part()); ok {
		return p
	}
	return nil
}

func (d *DamageRecord) proof(part objectPart) (damageProof, bool) {
	if d == nil {
		return damageProof{}, false
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	p, ok := d.proofs[part]
	return p, ok
}

func (d *DamageRecord) add(part objectPart, state objectState, cause error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	now := time.Now()
	p := damageProof{Part: part, State: state, Cause: cause.Error(), Since: now, Checked: now}
	if earlier, ok := d.proofs[part]; ok {
		p.Since = earlier.Since
	} else {
		d.log.Warn("an object of the backup is damaged", "object", part.Object, "error", cause)
	}
	d.proofs[part] = p
	delete(d.intact, part)
	d.save()
}

func (d *DamageRecord) remove(match func(objectPart) bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	before := len(d.proofs)
	maps.DeleteFunc(d.proofs, func(part objectPart, _ damageProof) bool { return match(part) })
	maps.DeleteFunc(d.intact, func(part objectPart, _ time.Time) bool { return match(part) })
	if len(d.proofs) < before {
		d.save()
	}
}

// Forget drops what is known of objects that are intact again, or no longer needed.
func (d *DamageRecord) Forget(names []string) {
	if d != nil {
		d.remove(func(part objectPart) bool { return slices.Contains(names, part.Object) })
	}
}

// suspect leaves an object to the next repair, which proves its damage. Further failed reads of it ask for no more repairs.
func (d *DamageRecord) suspect(name string) {
	if d == nil {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if _, known := d.suspects[name]; !known {
		d.suspects[name] = true
		d.changed()
	}
}

// Suspects returns the sorted names of the objects that reads of pages have found missing or corrupt.
func (d *DamageRecord) Suspects() []string {
	if d == nil {
		return nil
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Sorted(maps.Keys(d.suspects))
}

// TakeSuspects returns the objects that a check has just found damaged, and those on which reads have failed since the last
// call. The next repair reads all their parts that have no proof.
func (d *DamageRecord) TakeSuspects(found []string) []string {
	names := slices.Clone(found)
	if d == nil {
		return names
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	for name, waiting := range d.suspects {
		if waiting {
			names = append(names, name)
			d.suspects[name] = false
		}
	}
	maps.DeleteFunc(d.intact, func(part objectPart, _ time.Time) bool { return slices.Contains(names, part.Object) })
	return names
}

// checkSuspect is Check for repairs, which are repeated while an object stays damaged. It reads its intact parts only daily.
func (d *DamageRecord) checkSuspect(ctx context.Context, s store.Store, l Layer) error {
	if d == nil {
		return CheckLayer(ctx, s, l)
	}
	d.mu.Lock()
	read := d.intact[l.part()]
	d.mu.Unlock()
	if time.Since(read) < longestProof {
		return store.CheckObject(ctx, s, l.Object, l.Offset+l.Length, nil)
	}
	if err := d.Check(ctx, s, l); err != nil {
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.intact[l.part()] = time.Now()
	return nil
}
