package store

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"everpage/wal/retry"
)

// Retrying wraps a Store and retries temporary errors with exponential backoff, for callers such as recovery that
// cannot proceed without a result. It resumes truncated reads. Put may return ErrExists if the response to its own
// earlier attempt was lost.
type Retrying struct {
	Store
	// For bounds how long one call is tried; 0: until its ctx is done.
	For time.Duration
	// DeniedFor, unless it is 0, is a shorter bound for a call that the store denies.
	DeniedFor time.Duration
	// Told is called before each wait.
	Told func(err error, wait time.Duration)
	// Backoff sets the delays; the default is 200 ms to 15 s.
	Backoff retry.Backoff
}

// persist repeats fn.
func (p *Retrying) persist(ctx context.Context, fn func() error) error {
	backoff := p.Backoff
	if backoff == (retry.Backoff{}) {
		backoff = retry.Backoff{Min: 200 * time.Millisecond, Max: 15 * time.Second}
	}
	began := time.Now()
	var previous error
	for failures := 1; ; failures++ {
		wait := backoff.After(failures)
		err := fn()
		if previous != nil && errors.Is(err, context.DeadlineExceeded) {
			return fmt.Errorf("%w; the attempt before: %v", err, previous)
		}
		previous = err
		if err == nil || ctx.Err() != nil || !passing(err) || (p.For > 0 && time.Since(began)+wait > p.For) {
			return err
		}
		if p.DeniedFor > 0 && errors.Is(err, ErrAuth) && time.Since(began)+wait > p.DeniedFor {
			return err
		}
		if p.Told != nil {
			p.Told(err, wait)
		}
		if retry.Sleep(ctx, wait) != nil {
			return err
		}
	}
}

// errCut is a body that ended early.
var errCut = errors.New("the transfer was interrupted")

// passing tells whether it was the store that failed, for a reason that may pass. Denied access counts: keys are mended without us.
func passing(err error) bool {
	return isAny(err, ErrUnavailable, ErrThrottled, ErrAuth, errCut)
}

// Put implements Store.
func (p *Retrying) Put(ctx context.Context, name string, body Body) error {
	return p.persist(ctx, func() error { return p.Store.Put(ctx, name, body) })
}

// Get implements Store.
func (p *Retrying) Get(ctx context.Context, name string, offset, length int64) (io.ReadCloser, error) {
	r := &patientReader{p: p, ctx: ctx, name: name, at: offset, left: length}
	if err := p.persist(ctx, r.open); err != nil {
		return nil, err
	}
	return r, nil
}

// patientReader reads on where it was cut off.
type patientReader struct {
	p    *Retrying
	ctx  context.Context
	name string
	at   int64
	left int64 // -1: the rest
	body io.ReadCloser
	cuts int // at this place
}

// maxCuts is how often a body may end at one place until it is believed that the object does.
const maxCuts = 8

func (r *patientReader) open() (err error) {
	r.body, err = r.p.Store.Get(r.ctx, r.name, r.at, r.left)
	return err
}

// Read implements io.Reader. A frame that fails its authentication is requested again without a pause, since waiting
// mends no corruption.
func (r *patientReader) Read(b []byte) (n int, err error) {
	for range damageAttempts {
		n, err = r.read(b)
		if !errors.Is(err, ErrCorrupt) {
			break
		}
	}
	return n, err
}

func (r *patientReader) read(b []byte) (n int, err error) {
	if r.left == 0 {
		return 0, io.EOF
	}
	err = r.p.persist(r.ctx, func() (err error) {
		if r.body == nil {
			if err := r.open(); err != nil {
				return err
			}
		}
		n, err = r.body.Read(b)
		if n > 0 {
			r.cuts = 0
		}
		if err == nil || errors.Is(err, io.EOF) {
			return err
		}
		err = errors.Join(err, r.Close())
		if n > 0 {
			return nil // the next call goes on
		}
		r.cuts++
		if r.cuts >= maxCuts || errors.Is(err, ErrCorrupt) {
			return err
		}
		return fmt.Errorf("%w: %w", errCut, err)
	})
	r.at += int64(n)
	if r.left > 0 {
		r.left -= int64(n)
	}
	return n, err
}

// Close implements io.Closer.
func (r *patientReader) Close() error {
	if r.body == nil {
		return nil
	}
	body := r.body
	r.body = nil
	return body.Close()
}

// Stat implements Store.
func (p *Retrying) Stat(ctx context.Context, name string) (i Info, err error) {
	err = p.persist(ctx, func() (err error) {
		i, err = p.Store.Stat(ctx, name)
		return err
	})
	return i, err
}

// Delete implements Store.
func (p *Retrying) Delete(ctx context.Context, name string) error {
	return p.persist(ctx, func() error { return p.Store.Delete(ctx, name) })
}

// List implements Store. It buffers the whole listing in memory.
func (p *Retrying) List(ctx context.Context, prefix string, fn func(Info) error) error {
	var list []Info
	if err := p.persist(ctx, func() error {
		list = list[:0]
		return p.Store.List(ctx, prefix, func(i Info) error {
			list = append(list, i)
			return nil
		})
	}); err != nil {
		return err
	}
	return each(list, fn)
}
