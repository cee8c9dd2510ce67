package storecopy

// This file runs the rounds of an update.

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"everpage/backup"
	"everpage/backup/store"
)

// Options describes an update.
type Options struct {
	From, To store.Store // the original and the copy, both without store.Encrypt
	Keys     store.Keys
	Dir      string        // for temporary files, each as large as an object
	Prune    bool          // objects of the copy may be deleted: expired ones, and corrupt ones to replace them
	Recheck  bool          // the objects that the copy already has are verified again
	Patience time.Duration // how long a failed request is repeated
	// Progress, if set, receives the bytes of the current round. Calls are not concurrent.
	Progress func(done, total int64)
}

// Result describes a completed update.
type Result struct {
	Sources       int   `json:"sources"`
	Objects       int   `json:"objects"` // the layers, manifests and WAL objects of the backup
	Bytes         int64 `json:"bytes"`
	CopiedObjects int   `json:"copied_objects"`
	CopiedLayers  int   `json:"copied_layers"` // those of CopiedObjects that hold layers
	CopiedBytes   int64 `json:"copied_bytes"`
	PrunedObjects int   `json:"pruned_objects"`
	PrunedBytes   int64 `json:"pruned_bytes"`

	Warnings []string        `json:"warnings,omitempty"`
	Problems []store.Problem `json:"-"` // of the copy's bucket; Warnings describes them too
}

var (
	// ErrRefused means that the destination is not a copy that the original may update.
	ErrRefused = errors.New("the destination is refused")
	// ErrDamaged means that objects of the original or the copy are missing or corrupt.
	ErrDamaged = errors.New("damage was found")
	// ErrIncomplete means that the copy was updated, but that the original has no backup of a source's main yet.
	ErrIncomplete = errors.New("the latest commits cannot be recovered from the copy")
	// ErrNotPruned means that the update is complete, but expired objects remain.
	ErrNotPruned = errors.New("the copy is complete, but expired objects could not be removed")

	errChanged = errors.New("the stores changed during every attempt")
)

const maxRounds = 30

// update is one call of Run.
type update struct {
	Options
	from, to  side
	examined  bool                        // see examine
	claim     backup.Claim                // of the copy
	manifests map[string]*backup.Manifest // by reference

	mu       sync.Mutex
	result   Result
	verified map[backup.Layer]bool // parts of the copy's objects that this update has read; see need.parts
	faults   map[string]fault      // of the current round, by message
	earlier  map[string]fault      // of the round before
}

// side is the original or the copy.
type side struct {
	raw   store.Store
	plain store.Store // decrypts and encrypts
}

// Run updates the copy. Without an error, it has all that the original had when Run was called. After an error, it still
// has all that it had before.
func Run(ctx context.Context, opt Options) (Result, error) {
	u := &update{Options: opt, manifests: map[string]*backup.Manifest{}, verified: map[backup.Layer]bool{}}
	u.from = u.open(readOnly{opt.From})
	u.to = u.open(opt.To)
	var err error
	refusals := 0
	for range maxRounds {
		u.earlier = u.faults
		u.faults = map[string]fault{}
		err = u.round(ctx)
		// A survey is not atomic, so a second one must confirm a refusal.
		if errors.Is(err, ErrRefused) && refusals == 0 {
			refusals++
		} else if !errors.Is(err, errChanged) {
			break
		}
	}
	u.review(ctx)
	return u.result, err
}

func (u *update) open(s store.Store) side {
	if u.Patience > 0 {
		s = &store.Retrying{Store: s, For: u.Patience}
	}
	return side{raw: s, plain: store.Encrypt(s, u.Keys)}
}

// round returns errChanged if another one is needed.
func (u *update) round(ctx context.Context) error {
	copied, err := u.surveyCopy(ctx)
	if errors.Is(err, store.ErrCorrupt) {
		return fmt.Errorf("%w in the copy: %w; copy to an empty location", ErrDamaged, err)
	}
	if err != nil {
		return err
	}
	original, err := u.surveyOriginal(ctx)
	if isFault(err) {
		u.note(err)
		if err := u.confirmFaults(); err != nil {
			return err
		}
		return u.damage(unchanged(copied))
	}
	if err != nil {
		return err
	}
	if err := u.checkDescent(ctx, original, copied); err != nil {
		return err
	}
	needs, err := u.needs(ctx, original, copied)
	if err != nil {
		return err
	}
	u.examine(ctx)
	if err := u.takeClaim(ctx, original, copied); err != nil {
		return err
	}
	if err := u.hideNewSources(ctx, original, copied); err != nil {
		return err
	}
	held, err := u.transferAll(ctx, needs, original, copied)
	if err != nil {
		return err
	}
	if err := u.noteGaps(original, held); err != nil {
		return err
	}
	if err := u.confirmFaults(); err != nil {
		return err
	}
	outlooks, err := u.foresee(original, copied, usable(needs, copied, held))
	if err != nil {
		return err
	}
	for _, o := range outlooks {
		if harm := o.harm(); harm != "" {
			return u.damage(harm + "\n" + unchanged(copied))
		}
	}
	if err := u.publish(ctx, original, copied, held); err != nil {
		return err
	}
	u.result.Warnings = append(gapsInKeptWAL(original), outlooks.firstUploads()...)
	if len(u.faults) > 0 {
		return u.damage(outlooks.losses() + "the copy was updated with all that is intact, and nothing was removed")
	}
	if err := outlooks.checkMains(); err != nil {
		return err
	}
	if !u.Prune {
		return nil
	}
	if err := u.prune(ctx, original, copied); err != nil {
		return fmt.Errorf("%w: %w", ErrNotPruned, err)
	}
	return nil
}

// readOnly keeps every write away from the original.
type readOnly struct{ store.Store }

func (readOnly) Put(context.Context, string, store.Body) error { return store.ErrUnsupported }
func (readOnly) Delete(context.Context, string) error          { return store.ErrUnsupported }
