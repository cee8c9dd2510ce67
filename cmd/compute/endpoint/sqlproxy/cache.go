package sqlproxy

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"everpage/cmd/compute/endpoint/rights"
	"everpage/cmd/internal/hba"
	"everpage/wal/pg"
)

// caches hold rules and privileges. Those of a past moment never change; those of today are read again for each login.
type caches struct {
	pastRights  memo[pastKey, *rights.State]
	pastRules   memo[place, *hba.Rules]
	todayRights memo[pg.Oid, *latest[*present]] // by database
	todayRules  latest[*hba.Rules]
	// lastRoles has the roles and databases that were read last, however old they are.
	lastRoles   atomic.Pointer[rights.State]
	hadDatabase memo[databaseAt, bool]
}

type pastKey struct {
	place
	database pg.Oid
}

// memo computes a value once for each key. Errors are not kept.
type memo[K comparable, V any] struct {
	mu     sync.Mutex
	values map[K]*memoized[V]
}

type memoized[V any] struct {
	get func() (V, error)
}

// maxMemoized bounds a memo. The privileges of a database take about a megabyte, more if it has many tables.
const maxMemoized = 32

func (m *memo[K, V]) get(key K, compute func() (V, error)) (V, error) {
	m.mu.Lock()
	entry := m.values[key]
	if entry == nil {
		if m.values == nil {
			m.values = map[K]*memoized[V]{}
		}
		for other := range m.values {
			if len(m.values) >= maxMemoized {
				delete(m.values, other)
			}
		}
		entry = &memoized[V]{sync.OnceValues(compute)}
		m.values[key] = entry
	}
	m.mu.Unlock()
	v, err := entry.get()
	if err != nil {
		m.mu.Lock()
		defer m.mu.Unlock()
		if m.values[key] == entry {
			delete(m.values, key)
		}
	}
	return v, err
}

// has reports whether the value of a key is known or is being computed.
func (m *memo[K, V]) has(key K) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.values[key] != nil
}

// latest holds a value that changes. Callers that wait at the same time share one reading.
type latest[V any] struct {
	mu   sync.Mutex // held during a reading
	last atomic.Pointer[reading[V]]
}

type reading[V any] struct {
	value V
	err   error
	began time.Time
}

// get returns the result of a reading that began after since. It waits only if the last finished one is too old. read
// is given the previous value.
func (l *latest[V]) get(since time.Time, read func(previous V) (V, error)) (V, error) {
	if r := l.last.Load(); r != nil && r.began.After(since) {
		return r.value, r.err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	r := cmp.Or(l.last.Load(), &reading[V]{})
	if !r.began.After(since) {
		previous := r.value
		r = &reading[V]{began: time.Now()}
		r.value, r.err = read(previous)
		l.last.Store(r)
	}
	return r.value, r.err
}

// present holds the privileges of today, and the results of comparing them with others.
type present struct {
	*rights.State
	at           place
	took         time.Duration // to read them
	losses       memo[comparison, bool]
	doubts       memo[comparison, bool]
	restrictions memo[*rights.State, rights.Restriction]
}

type comparison struct {
	role         pg.Oid
	then, before *rights.State
}

// lost reports whether a role has lost a right on the objects of then since before.
func (t *present) lost(role pg.Oid, then, before *rights.State) bool {
	lost, _ := t.losses.get(comparison{role, then, before}, func() (bool, error) { return rights.Lost(role, then, before, t.State), nil })
	return lost
}

// mayHaveLost reports whether a new session of a role needs the restriction.
func (t *present) mayHaveLost(role pg.Oid, then *rights.State) bool {
	lost, _ := t.doubts.get(comparison{role, then, then}, func() (bool, error) { return rights.MayHaveLost(role, then, t.State), nil })
	return lost
}

func (t *present) restriction(then *rights.State) rights.Restriction {
	r, _ := t.restrictions.get(then, func() (rights.Restriction, error) { return rights.Restrict(then, t.State), nil })
	return r
}

// today returns the privileges as they were at some time after since.
func (src *source) today(ctx context.Context, database pg.Oid, since time.Time) (*present, error) {
	l, _ := src.caches.todayRights.get(database, func() (*latest[*present], error) { return new(latest[*present]), nil })
	return l.get(since, func(previous *present) (*present, error) {
		now, err := src.Now(ctx)
		if err != nil {
			return nil, err
		}
		at, began := place{now.Branch, now.LSN}, time.Now()
		if previous != nil && previous.at == at {
			return previous, nil
		}
		read := src.Rights
		if src.caches.pastRights.has(pastKey{at, database}) { // a session's target is the latest LSN
			read = src.rightsAt
		}
		state, err := read(ctx, now, database)
		if err != nil {
			return nil, err
		}
		if database == 0 {
			src.caches.lastRoles.Store(state)
		}
		return &present{State: state, at: at, took: time.Since(began)}, nil
	})
}

// rules returns the rules of pg_hba.conf as they were at some time after since.
func (src *source) rules(ctx context.Context, since time.Time) (*hba.Rules, error) {
	return src.caches.todayRules.get(since, func(*hba.Rules) (*hba.Rules, error) { return src.HBA(ctx, Moment{}) })
}

func (src *source) rightsAt(ctx context.Context, m Moment, database pg.Oid) (*rights.State, error) {
	return src.caches.pastRights.get(pastKey{place{m.Branch, m.LSN}, database}, func() (*rights.State, error) { return src.Rights(ctx, m, database) })
}
