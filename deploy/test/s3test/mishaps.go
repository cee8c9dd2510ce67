package s3test

import (
	"maps"
	"slices"
	"time"
)

// Snapshot is the contents of a Fake at one moment.
type Snapshot struct{ objects map[string]fakeObject }

// Snapshot returns the current objects, with their dates.
func (f *Fake) Snapshot() Snapshot {
	f.mu.Lock()
	defer f.mu.Unlock()
	return Snapshot{maps.Clone(f.objects)}
}

// SetBack atomically replaces all objects by those of a snapshot.
func (f *Fake) SetBack(to Snapshot) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.objects = maps.Clone(to.objects)
}

// Damage inverts every hundredth byte of an object, if it exists. Its size and date stay.
func (f *Fake) Damage(key string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	o, exists := f.objects[key]
	if !exists {
		return
	}
	o.body = slices.Clone(o.body) // snapshots share it
	for i := len(o.body) / 2 % 100; i < len(o.body); i += 100 {
		o.body[i] ^= 0xff
	}
	f.objects[key] = o
}

// Remove deletes an object, if it exists.
func (f *Fake) Remove(key string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.objects, key)
}

// ShiftClock dates new objects ahead of this machine's clock. The offset may be negative, and 0 corrects the clock.
func (f *Fake) ShiftClock(offset time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.ahead = offset
}
