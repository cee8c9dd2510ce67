// Package duty records how a node's background work is going. Each duty reports the outcome of its attempts to a Board,
// which doctor, status, the metrics and the console read.
package duty

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"
)

// Grace is how long a duty may fail before the failure counts as a fault. Elections and restarts take less.
const Grace = 15 * time.Second

// State is how one duty is going.
type State struct {
	Kind        Kind
	Subject     string        // distinguishes duties of one kind, such as those of two branches; may be empty
	LastSuccess time.Time     // zero if there was none since the node started
	Err         error         // of the last attempt
	FailingFor  time.Duration // since the first of the consecutive failures

	grace time.Duration // replaces Grace unless it is zero
}

// Fault reports whether the duty's failure needs the operator's attention. Any other failure is only a warning.
func (s State) Fault() bool {
	switch s.Kind {
	case Housekeeping, Clock, Settings:
		return false
	case Verify, Prove, Recover, Copy:
		return s.Err != nil
	}
	return s.Err != nil && s.FailingFor >= cmp.Or(s.grace, Grace)
}

// Effect says what is wrong while the duty fails.
func (s State) Effect() string {
	if s.Subject == "" {
		return kinds[s.Kind].effect
	}
	return kinds[s.Kind].effect + ": " + s.Subject
}

// Cause is Err as one line of limited length. An error may join those of all shards.
func (s State) Cause() string {
	const limit = 2000
	text := strings.ReplaceAll(s.Err.Error(), "\n", "; ")
	if len(text) > limit {
		return strings.ToValidUTF8(text[:limit], "") + "..."
	}
	return text
}

// Remedy tells the operator what to do about Err.
func (s State) Remedy() string {
	if r, ok := errors.AsType[*remedyError](s.Err); ok {
		return r.remedy
	}
	return kinds[s.Kind].remedy
}

// WithRemedy attaches a remedy to err, in place of the general one of its duty. It returns nil if err is nil.
func WithRemedy(err error, remedy string) error {
	if err == nil {
		return nil
	}
	return &remedyError{err, remedy}
}

type remedyError struct {
	error
	remedy string
}

func (e *remedyError) Unwrap() error { return e.error }

// Board holds the state of the duties of one source on one node. It is safe for concurrent use, and may be called with
// any lock held. The zero value is empty, and a nil Board discards reports.
type Board struct {
	Log     *slog.Logger // receives each duty's failures, at most one in logEvery; may be nil
	Speedup int          // divides the timers that go through Scale; only tests set it

	mu      sync.Mutex
	entries map[key]entry
}

const logEvery = time.Minute

type key struct {
	kind    Kind
	subject string
}

type entry struct {
	succeeded    time.Time
	err          error
	failingSince time.Time
	logged       time.Time
}

// Scale returns the period or delay d, shortened by Speedup. It is only for timers on which correctness does not
// depend, and not for timeouts, which would expire on a busy machine.
func (b *Board) Scale(d time.Duration) time.Duration {
	if b == nil {
		return d
	}
	return d / time.Duration(min(max(b.Speedup, 1), 100))
}

// Report records the outcome of an attempt. A failure stands until the next success or until Forget. A canceled attempt
// has no outcome, and is ignored.
func (b *Board) Report(kind Kind, subject string, err error) {
	b.ReportSince(kind, subject, err, time.Now())
}

// ReportSince is Report for an outcome that is known to date from an earlier time.
func (b *Board) ReportSince(kind Kind, subject string, err error, at time.Time) {
	if b == nil || errors.Is(err, context.Canceled) {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	k := key{kind, subject}
	e := b.entries[k]
	if err == nil {
		e.succeeded = at
	} else if e.err == nil {
		e.failingSince = at
	}
	e.err = err
	if err != nil && b.Log != nil && time.Since(e.logged) >= logEvery && kind != Follow { // the follower logs its own
		e.logged = time.Now()
		b.Log.Warn(State{Kind: kind, Subject: subject}.Effect(), "duty", kind, "error", err)
	}
	if b.entries == nil {
		b.entries = map[key]entry{}
	}
	b.entries[k] = e
}

// For returns a function that reports duties of one kind, for packages that cannot import this one.
func (b *Board) For(kind Kind) func(subject string, err error) {
	return func(subject string, err error) { b.Report(kind, subject, err) }
}

// Forget removes a duty that has ended or moved to another node.
func (b *Board) Forget(kind Kind, subject string) {
	if b == nil {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.entries, key{kind, subject})
}

// Retain forgets the duties of a kind whose subject keep rejects.
func (b *Board) Retain(kind Kind, keep func(subject string) bool) {
	for _, subject := range b.subjects(kind) {
		if !keep(subject) {
			b.Forget(kind, subject)
		}
	}
}

func (b *Board) subjects(kind Kind) (list []string) {
	if b == nil {
		return nil
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	for k := range b.entries {
		if k.kind == kind {
			list = append(list, k.subject)
		}
	}
	return list
}

// List returns all duties, sorted by kind and subject.
func (b *Board) List() (list []State) {
	if b == nil {
		return nil
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	for k, e := range b.entries {
		s := State{Kind: k.kind, Subject: k.subject, LastSuccess: e.succeeded, Err: e.err, grace: b.Scale(Grace)}
		if e.err != nil {
			s.FailingFor = time.Since(e.failingSince)
		}
		list = append(list, s)
	}
	slices.SortFunc(list, func(x, y State) int { return cmp.Or(cmp.Compare(x.Kind, y.Kind), cmp.Compare(x.Subject, y.Subject)) })
	return list
}
