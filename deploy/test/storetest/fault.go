package storetest

import (
	"context"
	"errors"
	"io"
	"time"

	"everpage/backup/store"
)

// Fault describes the failure to inject into one call. The zero value injects none.
type Fault struct {
	Delay    time.Duration
	Err      error // returned without performing the call
	After    error // returned after performing the call, as if the response were lost
	Truncate bool  // end the body halfway through a read
	Flip     bool  // flip one bit of the body that is read
}

// Faulty wraps a Store and injects faults. Decide runs before every call; calls are numbered from
// 0.
type Faulty struct {
	store.Store
	Decide func(op, name string) Fault
}

// ErrInjected is the error of an injected fault.
var ErrInjected = errors.New("injected fault")

func (f *Faulty) before(ctx context.Context, op, name string) (Fault, error) {
	fault := f.Decide(op, name)
	if fault.Delay > 0 {
		t := time.NewTimer(fault.Delay)
		defer t.Stop()
		select {
		case <-t.C:
		case <-ctx.Done():
			return fault, &store.Error{Op: op, Name: name, Err: ctx.Err()}
		}
	}
	return fault, fault.Err
}

// Put implements Store.
func (f *Faulty) Put(ctx context.Context, name string, body store.Body) error {
	fault, err := f.before(ctx, "put", name)
	if err != nil {
		return err
	}
	if err := f.Store.Put(ctx, name, body); err != nil {
		return err
	}
	return fault.After
}

// Get implements Store.
func (f *Faulty) Get(ctx context.Context, name string, offset, length int64) (io.ReadCloser, error) {
	fault, err := f.before(ctx, "get", name)
	if err != nil {
		return nil, err
	}
	r, err := f.Store.Get(ctx, name, offset, length)
	if err != nil || (!fault.Truncate && !fault.Flip) {
		return r, err
	}
	defer r.Close()
	b, err := io.ReadAll(r)
	if err != nil {
		return nil, err
	}
	body := &faultyBody{rest: b, name: name}
	if fault.Truncate {
		body.rest, body.short = b[:len(b)/2], true
	}
	if fault.Flip && len(body.rest) > 0 {
		body.rest[len(body.rest)/2] ^= 0x10
	}
	return body, nil
}

type faultyBody struct {
	rest  []byte
	name  string
	short bool
}

func (b *faultyBody) Read(p []byte) (int, error) {
	if len(b.rest) == 0 {
		if b.short {
			return 0, &store.Error{Op: "get", Name: b.name, Kind: store.ErrTruncated, Err: ErrInjected}
		}
		return 0, io.EOF
	}
	n := copy(p, b.rest)
	b.rest = b.rest[n:]
	return n, nil
}

func (b *faultyBody) Close() error { return nil }

// Stat implements Store.
func (f *Faulty) Stat(ctx context.Context, name string) (store.Info, error) {
	fault, err := f.before(ctx, "stat", name)
	if err != nil {
		return store.Info{}, err
	}
	i, err := f.Store.Stat(ctx, name)
	return i, errors.Join(err, fault.After)
}

// Delete implements Store.
func (f *Faulty) Delete(ctx context.Context, name string) error {
	fault, err := f.before(ctx, "delete", name)
	if err != nil {
		return err
	}
	if err := f.Store.Delete(ctx, name); err != nil {
		return err
	}
	return fault.After
}

// List implements Store.
func (f *Faulty) List(ctx context.Context, prefix string, fn func(store.Info) error) error {
	fault, err := f.before(ctx, "list", prefix)
	if err != nil {
		return err
	}
	if err := f.Store.List(ctx, prefix, fn); err != nil {
		return err
	}
	return fault.After
}
