package storetest

import (
	"bytes"
	"context"
	"errors"
	"io"
	"testing/iotest"
	"time"

	"everpage/backup/store"
	"everpage/wal/retry"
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
	if fault.Delay > 0 && retry.Sleep(ctx, fault.Delay) != nil {
		return fault, &store.Error{Op: op, Name: name, Err: ctx.Err()}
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
	end := io.EOF
	if fault.Truncate {
		b = b[:len(b)/2]
		end = &store.Error{Op: "get", Name: name, Kind: store.ErrTruncated, Err: ErrInjected}
	}
	if fault.Flip && len(b) > 0 {
		b[len(b)/2] ^= 0x10
	}
	return io.NopCloser(io.MultiReader(bytes.NewReader(b), iotest.ErrReader(end))), nil
}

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
