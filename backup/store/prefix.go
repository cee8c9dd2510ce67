package store

import (
	"context"
	"io"
	"strings"
	"time"
)

// prefixed is the part of a store below a directory.
type prefixed struct {
	whole Store
	dir   string
}

// Below returns the part of s whose names start with dir, which is empty or ends with a slash. Its names leave dir out.
func Below(s Store, dir string) Store {
	if dir == "" {
		return s
	}
	return &prefixed{s, dir}
}

func (p *prefixed) String() string { return strings.TrimSuffix(p.whole.String(), "/") + "/" + p.dir }

// Put implements Store.
func (p *prefixed) Put(ctx context.Context, name string, body Body) error {
	return p.whole.Put(ctx, p.dir+name, body)
}

// Get implements Store.
func (p *prefixed) Get(ctx context.Context, name string, offset, length int64) (io.ReadCloser, error) {
	return p.whole.Get(ctx, p.dir+name, offset, length)
}

// Stat implements Store.
func (p *prefixed) Stat(ctx context.Context, name string) (Info, error) {
	i, err := p.whole.Stat(ctx, p.dir+name)
	i.Name = strings.TrimPrefix(i.Name, p.dir)
	return i, err
}

// Delete implements Store.
func (p *prefixed) Delete(ctx context.Context, name string) error {
	return p.whole.Delete(ctx, p.dir+name)
}

// List implements Store.
func (p *prefixed) List(ctx context.Context, prefix string, fn func(Info) error) error {
	return p.whole.List(ctx, p.dir+prefix, func(i Info) error {
		i.Name = strings.TrimPrefix(i.Name, p.dir)
		return fn(i)
	})
}

type prefixedSweeper struct {
	whole Sweeper
	dir   string
}

// SweeperBelow returns the Sweeper of Below(s, dir); nil if s is no Sweeper.
func SweeperBelow(s Store, dir string) Sweeper {
	if whole, ok := s.(Sweeper); ok {
		return prefixedSweeper{whole, dir}
	}
	return nil
}

// SweepUploads implements Sweeper.
func (p prefixedSweeper) SweepUploads(ctx context.Context, dir string, idleSince time.Time) (time.Time, error) {
	return p.whole.SweepUploads(ctx, p.dir+dir, idleSince)
}
