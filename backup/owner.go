package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"everpage/backup/store"
	"everpage/wal/retry"
)

// ErrTaken indicates that another cluster owns the store, because it was recovered from it or claimed it first. The
// caller must not write layers, manifests or roots, or delete anything.
var ErrTaken = errors.New("the object store belongs to another cluster")

// Owner is a cluster's claim on a store. Two clusters must not write to one store, because each would collect the
// other's objects as garbage. Claims are numbered, immutable objects, and the newest determines the owner. A cluster
// never takes a store back from a successor, no matter how long it was paused.
type Owner struct {
	Store   store.Store
	ID      string          // of the cluster
	Name    string          // of cluster and node, for display
	Former  func() []string // ids that the cluster had before
	Claimed func()          // optional: called when the store is first known to be this cluster's

	mu     retry.Mutex
	number uint64 // of our claim; 0: not known yet
}

// Claim is one claim on a store.
type Claim struct {
	Number uint64 `json:"-"` // 0: the store has no claim
	ID     string // of the cluster; empty if the claim cannot be read
	Name   string
	Time   time.Time
}

const (
	ownerDir = "owner/"
	// claimPrefix spares a listing the heartbeats and their delete markers. Every claim's number has a leading zero.
	claimPrefix = ownerDir + "0"
)

// IsOwnerObject reports whether a name is that of a claim or a heartbeat.
func IsOwnerObject(name string) bool { return strings.HasPrefix(name, ownerDir) }

func claimName(number uint64) string { return fmt.Sprintf("%s%016x", ownerDir, number) }

// Check verifies that this cluster owns the store, and claims it if it has no owner. For the owner, it costs one
// request.
func (o *Owner) Check(ctx context.Context) error {
	if err := o.mu.LockContext(ctx); err != nil {
		return err
	}
	defer o.mu.Unlock()
	if o.number == 0 {
		return o.settle(ctx, false)
	}
	_, err := o.Store.Stat(ctx, claimName(o.number+1))
	switch {
	case errors.Is(err, store.ErrNotExist):
		return nil
	case err != nil:
		return err
	}
	return o.settle(ctx, false)
}

// Take claims the store regardless of its current owner, as a recovery does.
func (o *Owner) Take(ctx context.Context) error {
	if err := o.mu.LockContext(ctx); err != nil {
		return err
	}
	defer o.mu.Unlock()
	return o.settle(ctx, true)
}

// Newest returns the claim that determines the owner. It writes nothing, and makes the next Check read the claims again.
func (o *Owner) Newest(ctx context.Context) (Claim, error) {
	if err := o.mu.LockContext(ctx); err != nil {
		return Claim{}, err
	}
	o.number = 0
	o.mu.Unlock()
	return NewestClaim(ctx, o.Store)
}

// IsSuperseded reports whether a claim has a successor. It costs one request.
func (o *Owner) IsSuperseded(ctx context.Context, c Claim) (bool, error) {
	_, err := o.Store.Stat(ctx, claimName(c.Number+1))
	if errors.Is(err, store.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

// Supersede writes the claim that follows another one. It does nothing if that already has a successor.
func (o *Owner) Supersede(ctx context.Context, previous Claim) error {
	b, err := sealJSON(Claim{ID: o.ID, Name: o.Name, Time: time.Now().UTC()})
	if err != nil {
		return err
	}
	err = o.Store.Put(ctx, claimName(previous.Number+1), store.Bytes(b))
	if errors.Is(err, store.ErrExists) {
		return nil
	}
	return err
}

// TakenBy returns the ErrTaken that describes another cluster's claim.
func (o *Owner) TakenBy(c Claim) error {
	if c.ID == "" {
		return fmt.Errorf("%w, or its claim is damaged: %s in %s cannot be read", ErrTaken, claimName(c.Number), o.Store)
	}
	return fmt.Errorf("%w: %s (cluster id %s) claimed %s at %s, but this is cluster id %s; use another --store for this cluster",
		ErrTaken, c.Name, c.ID, o.Store, c.Time.Format(time.RFC3339), o.ID)
}

// settle reads the newest claim, and supersedes it if this cluster may, until that claim is its own or another's.
func (o *Owner) settle(ctx context.Context, take bool) error {
	for {
		c, err := NewestClaim(ctx, o.Store)
		if err != nil {
			return err
		}
		if c.Number != 0 && c.ID == o.ID {
			o.own(c.Number)
			return nil
		}
		inherited := o.number == 0 && c.Number != 0 && slices.Contains(o.Former(), c.ID)
		if c.Number != 0 && !take && !inherited {
			return o.TakenBy(c)
		}
		if err := o.Supersede(ctx, c); err != nil {
			return err
		}
		written, err := readClaim(ctx, o.Store, c.Number+1) // another node may have been faster
		if err != nil {
			return err
		}
		if written.ID == o.ID {
			o.own(written.Number)
			return nil
		}
	}
}

// NewestClaim returns the claim that determines the owner of a store. Its number is 0 if there is none.
func NewestClaim(ctx context.Context, s store.Store) (Claim, error) {
	numbers, err := claims(ctx, s)
	if err != nil || len(numbers) == 0 {
		return Claim{}, err
	}
	number := numbers[len(numbers)-1]
	c, err := readClaim(ctx, s, number)
	if errors.Is(err, store.ErrCorrupt) || errors.Is(err, store.ErrArchived) {
		return Claim{Number: number}, nil
	}
	return c, err
}

func (o *Owner) own(number uint64) {
	o.number = number
	if o.Claimed != nil {
		o.Claimed()
	}
}

func claims(ctx context.Context, s store.Store) (numbers []uint64, err error) {
	err = s.List(ctx, claimPrefix, func(i store.Info) error {
		n, err := strconv.ParseUint(strings.TrimPrefix(i.Name, ownerDir), 16, 64)
		if err == nil && claimName(n) == i.Name {
			numbers = append(numbers, n)
		}
		return nil
	})
	slices.Sort(numbers)
	return numbers, err
}

func readClaim(ctx context.Context, s store.Store, number uint64) (c Claim, err error) {
	c.Number = number
	name := claimName(number)
	b, err := store.ReadAll(ctx, s, name, 0, -1)
	if err == nil {
		if err = openJSON(b, &c); err != nil {
			err = &store.Error{Op: "get", Name: name, Kind: store.ErrCorrupt, Err: err}
		}
	}
	return c, err
}
