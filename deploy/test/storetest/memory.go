// Package storetest has object stores for tests: one in memory, and one that injects faults.
package storetest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"testing/iotest"
	"time"

	"everpage/backup/store"
)

// Memory is an in-memory Store.
type Memory struct {
	mu      sync.Mutex
	objects map[string]memoryObject
}

type memoryObject struct {
	body []byte
	at   time.Time
}

// NewMemory creates an empty store.
func NewMemory() *Memory { return &Memory{objects: map[string]memoryObject{}} }

func (m *Memory) String() string { return "memory" }

func (m *Memory) find(ctx context.Context, op, name string) (memoryObject, error) {
	if store.CheckName(name) != nil {
		return memoryObject{}, &store.Error{Op: op, Name: name, Kind: store.ErrName}
	}
	if err := ctx.Err(); err != nil {
		return memoryObject{}, &store.Error{Op: op, Name: name, Err: err}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	o, ok := m.objects[name]
	if !ok {
		return o, &store.Error{Op: op, Name: name, Kind: store.ErrNotExist}
	}
	return o, nil
}

// Put implements Store.
func (m *Memory) Put(ctx context.Context, name string, body store.Body) error {
	if _, err := m.find(ctx, "put", name); !errors.Is(err, store.ErrNotExist) {
		if err == nil {
			err = &store.Error{Op: "put", Name: name, Kind: store.ErrExists}
		}
		return err
	}
	b := make([]byte, body.Size())
	if n, err := body.ReadAt(b, 0); n < len(b) {
		return &store.Error{Op: "put", Name: name, Err: err}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if _, ok := m.objects[name]; ok {
		return &store.Error{Op: "put", Name: name, Kind: store.ErrExists}
	}
	m.objects[name] = memoryObject{b, time.Now()}
	return nil
}

// Get implements Store.
func (m *Memory) Get(ctx context.Context, name string, offset, length int64) (io.ReadCloser, error) {
	o, err := m.find(ctx, "get", name)
	if err == nil && (offset < 0 || length == 0) {
		err = fmt.Errorf("invalid range: %d bytes at %d", length, offset)
	}
	if err != nil {
		return nil, err
	}
	rest := o.body[min(offset, int64(len(o.body))):]
	switch {
	case length > int64(len(rest)):
		truncated := &store.Error{Op: "get", Name: name, Kind: store.ErrTruncated}
		return io.NopCloser(io.MultiReader(bytes.NewReader(rest), iotest.ErrReader(truncated))), nil
	case length > 0:
		rest = rest[:length]
	}
	return io.NopCloser(bytes.NewReader(rest)), nil
}

// Stat implements Store.
func (m *Memory) Stat(ctx context.Context, name string) (store.Info, error) {
	o, err := m.find(ctx, "stat", name)
	return store.Info{Name: name, Size: int64(len(o.body)), Modified: o.at}, err
}

// Delete implements Store.
func (m *Memory) Delete(ctx context.Context, name string) error {
	_, err := m.find(ctx, "delete", name)
	if errors.Is(err, store.ErrNotExist) {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.objects, name)
	return err
}

// List implements Store.
func (m *Memory) List(ctx context.Context, prefix string, fn func(store.Info) error) error {
	if err := ctx.Err(); err != nil {
		return &store.Error{Op: "list", Name: prefix, Err: err}
	}
	m.mu.Lock()
	var found []store.Info
	for name, o := range m.objects {
		if strings.HasPrefix(name, prefix) {
			found = append(found, store.Info{Name: name, Size: int64(len(o.body)), Modified: o.at})
		}
	}
	m.mu.Unlock()
	slices.SortFunc(found, func(a, b store.Info) int { return strings.Compare(a.Name, b.Name) })
	for _, i := range found {
		if err := fn(i); err != nil {
			return err
		}
	}
	return nil
}

// Flip flips one bit of an object, to simulate media corruption.
func (m *Memory) Flip(name string, offset int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	o := m.objects[name]
	o.body = bytes.Clone(o.body)
	o.body[offset] ^= 1
	m.objects[name] = o
}
