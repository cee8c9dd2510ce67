// Package store provides durable object storage in an S3 bucket or a directory. Objects are written once, read by
// ranges and deleted; they are never overwritten.
package store

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"slices"
	"time"
)

// Store is an object store. Its methods are safe for concurrent use, may block until ctx is done, and report failures
// as *Error.
//
// Names are relative paths of a-z, A-Z, 0-9, '.', '_' and '-' between single slashes.
type Store interface {
	// Put creates an object. If the name exists, it returns ErrExists and changes nothing. On success, the object is
	// durable and visible to all readers. After any other error, it is either complete or absent. Each attempt reads
	// body from the start. An attempt with an unknown outcome counts as successful if the object then equals body, so
	// writers that compete for a name must write distinct bodies.
	Put(ctx context.Context, name string, body Body) error
	// Get reads length bytes at offset, or the rest of the object if length is negative. The reader fails with
	// ErrTruncated if it receives fewer bytes than requested.
	Get(ctx context.Context, name string, offset, length int64) (io.ReadCloser, error)
	// Stat returns an object's size.
	Stat(ctx context.Context, name string) (Info, error)
	// Delete removes an object. A missing object is not an error.
	Delete(ctx context.Context, name string) error
	// List calls fn for every object whose name starts with prefix, in name order. It is for inventories and recovery,
	// not for routine operations. It reports stored sizes, which may exceed those from Stat.
	List(ctx context.Context, prefix string, fn func(Info) error) error
	// String returns the store's location for messages, without secrets.
	String() string
}

// Body is the content of an object for Put.
type Body interface {
	io.ReaderAt
	Size() int64
}

// Bytes returns a Body in memory.
func Bytes(b []byte) Body { return bytes.NewReader(b) }

// Info describes an object.
type Info struct {
	Name     string
	Size     int64
	Modified time.Time
}

// Kinds of failure, as reported in Error.Kind.
var (
	ErrNotExist    = errors.New("object does not exist")
	ErrExists      = errors.New("object already exists")
	ErrThrottled   = errors.New("the object store is throttling requests")
	ErrAuth        = errors.New("the object store denies access")
	ErrCorrupt     = errors.New("object is corrupt")
	ErrTruncated   = errors.New("object is truncated")
	ErrUnavailable = errors.New("the object store is unreachable")
	ErrUnsupported = errors.New("the object store does not support the request")
	ErrArchived    = errors.New("the object is in an archive storage class and cannot be read")
	ErrName        = errors.New("invalid object name")
)

// Error describes a failed call, with its kind, if known, and the underlying cause.
type Error struct {
	Op   string // put, get, stat, delete, list
	Name string
	Kind error // one of this package's Err values, or nil
	Err  error // the cause

	summary string // replaces the text of Kind, if more is known
}

// Error names call, object, kind and cause.
func (e *Error) Error() string {
	switch {
	case e.summary != "":
		return fmt.Sprintf("store: %s %s: %s: %v", e.Op, e.Name, e.summary, e.Err)
	case IsFull(e):
		return fmt.Sprintf("store: %s %s: the object store is full: %v", e.Op, e.Name, e.Err)
	case e.Kind == nil:
		return fmt.Sprintf("store: %s %s: %v", e.Op, e.Name, e.Err)
	case e.Err == nil:
		return fmt.Sprintf("store: %s %s: %v", e.Op, e.Name, e.Kind)
	}
	return fmt.Sprintf("store: %s %s: %v: %v", e.Op, e.Name, e.Kind, e.Err)
}

// Unwrap returns the kind and the cause.
func (e *Error) Unwrap() []error {
	return slices.DeleteFunc([]error{e.Kind, e.Err}, func(err error) bool { return err == nil })
}

// Temporary reports whether a retry may succeed. This includes denied access, because credentials can be fixed
// externally.
func Temporary(err error) bool {
	return !isAny(err, ErrNotExist, ErrExists, ErrCorrupt, ErrName)
}

func isAny(err error, kinds ...error) bool {
	return slices.ContainsFunc(kinds, func(kind error) bool { return errors.Is(err, kind) })
}

const maxName = 900 // a key of S3 has at most 1024 bytes, prefix included

// CheckName refuses names that not every store can hold.
func CheckName(name string) error {
	bad := name == "" || len(name) > maxName || name[0] == '/' || name[len(name)-1] == '/'
	last := byte('/')
	for i := 0; i < len(name) && !bad; i++ {
		c := name[i]
		switch {
		case c >= 'a' && c <= 'z', c >= 'A' && c <= 'Z', c >= '0' && c <= '9', c == '_', c == '-':
		case c == '.':
			bad = last == '/' // neither . nor .. nor what listings hide
		case c == '/':
			bad = last == '/'
		default:
			bad = true
		}
		last = c
	}
	if bad {
		return fmt.Errorf("%w: %q", ErrName, name)
	}
	return nil
}

func checkRange(offset, length int64) error {
	if offset < 0 || length == 0 {
		return fmt.Errorf("invalid range: %d bytes at %d", length, offset)
	}
	return nil
}

// ReadAll reads an object, or length bytes of it from an offset on, into memory.
func ReadAll(ctx context.Context, s Store, name string, offset, length int64) ([]byte, error) {
	r, err := s.Get(ctx, name, offset, length)
	if err != nil {
		return nil, err
	}
	defer r.Close()
	if length < 0 {
		return io.ReadAll(r)
	}
	b := make([]byte, length)
	if _, err := io.ReadFull(r, b); err != nil {
		return nil, err
	}
	return b, nil
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// sum is the CRC-32C of a part of a body.
func sum(body io.ReaderAt, offset, length int64) (uint32, error) {
	h := crc32.New(castagnoli)
	n, err := io.Copy(h, io.NewSectionReader(body, offset, length))
	if err == nil && n != length {
		err = io.ErrUnexpectedEOF
	}
	return h.Sum32(), err
}

// exactly is a reader that must give length bytes, or any number if length is below 0.
type exactly struct {
	io.ReadCloser
	name   string
	length int64
	wrap   func(error) error
}

func (e *exactly) Read(p []byte) (int, error) {
	if e.length == 0 {
		return 0, io.EOF
	}
	if e.length > 0 {
		p = p[:min(int64(len(p)), e.length)]
	}
	n, err := e.ReadCloser.Read(p)
	if e.length > 0 {
		e.length -= int64(n)
	}
	switch {
	case err == nil:
		return n, nil
	case errors.Is(err, io.EOF) && e.length <= 0:
		return n, io.EOF
	case errors.Is(err, io.EOF):
		return n, &Error{Op: "get", Name: e.name, Kind: ErrTruncated, Err: fmt.Errorf("%d bytes are missing", e.length)}
	}
	return n, e.wrap(err)
}

// ObjectMissing lets the page service pass that cause on to its clients.
func (e *Error) ObjectMissing() bool { return errors.Is(e, ErrNotExist) }

// each calls the function of a List for the objects that were found, until it fails.
func each(found []Info, fn func(Info) error) error {
	for _, i := range found {
		if err := fn(i); err != nil {
			return err
		}
	}
	return nil
}

// readCloser reads through a wrapper, and closes what that wraps.
type readCloser struct {
	io.Reader
	io.Closer
}
