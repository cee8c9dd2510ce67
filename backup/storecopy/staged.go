package storecopy

import (
	"context"
	"errors"
	"io"
	"os"

	"everpage/backup/store"
)

// staged is a downloaded object in a temporary file. It acts as a store with only that object, so that the usual readers
// verify the very bytes that are uploaded.
type staged struct {
	origin string
	file   *os.File
	body   *io.SectionReader
}

// stage downloads an object. Its file has no name, so nothing is left over if the process dies.
func stage(ctx context.Context, s store.Store, name, dir string) (*staged, error) {
	r, err := s.Get(ctx, name, 0, -1)
	if err != nil {
		return nil, err
	}
	defer r.Close()
	file, err := os.CreateTemp(dir, "everpage-copy-")
	if err != nil {
		return nil, err
	}
	if err := os.Remove(file.Name()); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	size, err := io.Copy(file, r)
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return &staged{origin: s.String(), file: file, body: io.NewSectionReader(file, 0, size)}, nil
}

// close frees the file. It may be called repeatedly.
func (s *staged) close() { _ = s.file.Close() }

func (s *staged) Get(_ context.Context, name string, offset, length int64) (io.ReadCloser, error) {
	if length < 0 {
		length = max(0, s.body.Size()-offset)
	}
	if offset+length > s.body.Size() {
		return nil, &store.Error{Op: "get", Name: name, Kind: store.ErrTruncated}
	}
	return io.NopCloser(io.NewSectionReader(s.body, offset, length)), nil
}

func (s *staged) Stat(_ context.Context, name string) (store.Info, error) {
	return store.Info{Name: name, Size: s.body.Size()}, nil
}

func (s *staged) List(context.Context, string, func(store.Info) error) error { return nil }
func (s *staged) Put(context.Context, string, store.Body) error              { return store.ErrUnsupported }
func (s *staged) Delete(context.Context, string) error                       { return store.ErrUnsupported }
func (s *staged) String() string                                             { return s.origin }
