package storecopy

// This file runs the rounds of an update.

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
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

	Warnings []string `json:"warnings,omitempty"`
}

var (
	// ErrRefused means that the destination is not a copy that the original may update.
	ErrRefused = errors.New("the destination is refused")
	// ErrDamaged means that objects of the original or the copy are missing or corrupt.
	ErrDamaged = errors.New("damage was found")
	// ErrNotPruned means that the update is complete, but expired objects remain.
	ErrNotPruned = errors.New("the copy is complete, but expired objects could not be removed")

	errChanged = errors.New("the stores changed during every attempt")
)

const (
	maxRounds    = 30
	damageRounds = 3 // in a row that must find a fault
	namedFaults  = 10
)

// update is one call of Run.
type update struct {
	Options
	from, to  side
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

type fault struct {
	rounds int  // in a row that have found it
	blocks bool // a new root would make the copy worse
	isGap  bool // see errGap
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
		u.note(err, true)
		return u.judgeFaults(copied)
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
	if err := u.judgeFaults(copied); err != nil {
		return err
	}
	if err := u.publish(ctx, original, copied, held); err != nil {
		return err
	}
	u.result.Warnings = gapsInKeptWAL(original)
	if len(u.faults) > 0 {
		return u.damage("the copy was updated with all that is intact, and nothing was removed")
	}
	if !u.Prune {
		return nil
	}
	if err := u.prune(ctx, original, copied); err != nil {
		return fmt.Errorf("%w: %w", ErrNotPruned, err)
	}
	return nil
}

// isFault reports whether an error is about an object, and not about a request.
func isFault(err error) bool { return store.IsDamage(err) || errors.Is(err, store.ErrTruncated) }

// note records a fault of the original.
func (u *update) note(err error, blocks bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	text := err.Error()
	u.faults[text] = fault{rounds: u.earlier[text].rounds + 1, blocks: blocks || u.faults[text].blocks, isGap: errors.Is(err, errGap)}
}

// judgeFaults returns nil if the round may write its roots.
func (u *update) judgeFaults(copied *survey) error {
	var doubt error
	for text, f := range u.faults {
		switch {
		case f.rounds < damageRounds:
			doubt = fmt.Errorf("%w; the last one found: %s", errChanged, text)
		case f.blocks && copied.roots[top] == nil:
			return u.damage("the copy is incomplete, and nothing can be recovered from it yet")
		case f.blocks:
			return u.damage("the copy keeps its earlier state")
		}
	}
	return doubt
}

func (u *update) damage(outcome string) error {
	texts := slices.Collect(maps.Keys(u.faults))
	texts = slices.DeleteFunc(texts, func(text string) bool { return u.faults[text].rounds < damageRounds })
	remedy := `run "everpage verify" and "everpage backup now" to repair the original`
	if slices.ContainsFunc(texts, func(text string) bool { return u.faults[text].isGap }) {
		remedy += "\n" + gapRemedy
	}
	return fmt.Errorf("%w in the original, %s:\n  %s\n%s; %s", ErrDamaged, u.From, listFaults(texts), outcome, remedy)
}

// listFaults puts the first few texts on indented lines.
func listFaults(texts []string) string {
	slices.Sort(texts)
	if more := len(texts) - namedFaults; more > 0 {
		texts = append(texts[:namedFaults], fmt.Sprintf("and %d more", more))
	}
	return strings.Join(texts, "\n  ")
}

// readOnly keeps every write away from the original.
type readOnly struct{ store.Store }

func (readOnly) Put(context.Context, string, store.Body) error { return store.ErrUnsupported }
func (readOnly) Delete(context.Context, string) error          { return store.ErrUnsupported }
