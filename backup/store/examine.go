package store

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Problem is something that a store lacks, or a setting of it that endangers the backup.
type Problem struct {
	What    string
	Remedy  string
	Warning bool // it costs money, but no data
}

func (p Problem) String() string { return p.What + "; " + p.Remedy }

// Examine tests what Store promises, with an object below dir that it removes again, and returns what s lacks. An
// error means that the store did not answer. s must not be a wrapper of another store.
//
// An S3 store that lacks conditional writes afterwards checks for a name before it writes.
func Examine(ctx context.Context, s Store, dir string) ([]Problem, error) {
	// Wrong keys or a wrong address say nothing about the store.
	if err := s.List(ctx, dir, func(Info) error { return nil }); err != nil {
		return nil, err
	}
	var e examination
	for range 2 { // a lack must show twice: a collection may have removed the object, or a request was denied by chance
		e = examination{store: s, name: dir + "examine-" + rand.Text()}
		if err := e.run(ctx); err != nil {
			return nil, err
		}
		if len(e.lacks) == 0 {
			break
		}
	}
	if bucket, ok := s.(*S3); ok {
		bucket.unconditional.Store(e.unconditional)
		if isArchiveClass(bucket.opt.StorageClass) {
			e.lack("remove the option, or choose a storage class with immediate access, such as STANDARD_IA or GLACIER_IR",
				"objects of storage-class=%s cannot be read without being restored first, so that class is not used", bucket.opt.StorageClass)
		}
	}
	return e.lacks, nil
}

type examination struct {
	store         Store
	name          string
	lacks         []Problem
	unconditional bool
}

const useAnotherStore = "use another object store, or a newer version of this one"

var examineBody = []byte("Everpage tests the object store with this object. It may be deleted.\n")

func (e *examination) lack(remedy, format string, args ...any) {
	e.lacks = append(e.lacks, Problem{What: fmt.Sprintf(format, args...), Remedy: remedy})
}

// refused records a definite refusal. It returns err if the store may answer differently later.
func (e *examination) refused(action string, err error) error {
	_, status := responseOf(err)
	_, isFile := e.store.(*File)
	switch {
	case err == nil, errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded), errors.Is(err, ErrThrottled):
		return err
	case errors.Is(err, ErrAuth):
		e.lack("allow the node to list, read, write and delete objects", "it denies permission to %s (%v)", action, err)
	case !errors.Is(err, ErrUnavailable), errors.Is(err, errRangeIgnored), isFile, status >= 400 && status < 500 && status != 408 && status != 409:
		e.lack("correct --store or the store's settings, or use another object store", "it cannot %s (%v)", action, err)
	default:
		return err
	}
	return nil
}

func (e *examination) run(ctx context.Context) error {
	err := e.create(ctx, examineBody)
	if errors.Is(err, ErrUnsupported) {
		if err = e.store.Put(ctx, e.name, Bytes(examineBody)); err == nil {
			e.lackConditions("it rejects conditional writes (If-None-Match)")
		}
	}
	if err != nil && !errors.Is(err, ErrExists) { // the answer to a first attempt was lost
		return e.refused("write an object", err)
	}
	for _, step := range []func(context.Context) error{e.read, e.list, e.overwrite, e.remove} {
		if err := step(ctx); err != nil {
			return err // the object is collected later
		}
	}
	return nil
}

// create writes the object without S3's fallback for missing conditional writes.
func (e *examination) create(ctx context.Context, body []byte) error {
	if bucket, ok := e.store.(*S3); ok {
		return bucket.put(ctx, e.name, Bytes(body), conditional)
	}
	return e.store.Put(ctx, e.name, Bytes(body))
}

func (e *examination) lackConditions(what string) {
	e.unconditional = true
	e.lack(useAnotherStore, "%s, so two clusters could both claim it and delete each other's objects", what)
}

func (e *examination) read(ctx context.Context) error {
	got, err := ReadAll(ctx, e.store, e.name, 0, -1)
	if err != nil {
		return e.refused("read an object that was just written", err)
	}
	if !bytes.Equal(got, examineBody) {
		e.lack(useAnotherStore, "it returns data that differs from what was written")
		return nil
	}
	if got, err = ReadAll(ctx, e.store, e.name, 9, 5); err != nil {
		return e.refused("read a part of an object (Range)", err)
	}
	if !bytes.Equal(got, examineBody[9:14]) {
		e.lack(useAnotherStore, "it returns the wrong part of an object (Range)")
	}
	i, err := e.store.Stat(ctx, e.name)
	if err != nil {
		return e.refused("report the size of an object", err)
	}
	if i.Size != int64(len(examineBody)) || i.Modified.IsZero() {
		e.lack(useAnotherStore, "it does not report an object's size and modification time (Content-Length, Last-Modified)")
	}
	return nil
}

func (e *examination) list(ctx context.Context) error {
	var all []Info
	dir := e.name[:strings.LastIndexByte(e.name, '/')+1]
	if err := e.store.List(ctx, dir, func(i Info) error { all = append(all, i); return nil }); err != nil {
		return e.refused("list objects", err)
	}
	if !slices.ContainsFunc(all, func(i Info) bool { return i.Name == e.name && !i.Modified.IsZero() }) {
		e.lack(useAnotherStore, "its listings do not show a new object and its modification time immediately, so a recovery could miss the newest backup")
	}
	return nil
}

func (e *examination) overwrite(ctx context.Context) error {
	if e.unconditional {
		return nil
	}
	switch err := e.create(ctx, []byte("overwritten")); {
	case err == nil:
		e.lackConditions("it ignores conditional writes (If-None-Match)")
	case errors.Is(err, ErrUnsupported):
		e.lackConditions("it rejects conditional writes (If-None-Match)")
	case !errors.Is(err, ErrExists):
		return e.refused("handle a conditional write (If-None-Match) of an existing object", err)
	}
	return nil
}

func (e *examination) remove(ctx context.Context) error {
	if err := e.store.Delete(ctx, e.name); err != nil {
		return e.refused("delete an object", err)
	}
	switch _, err := e.store.Stat(ctx, e.name); {
	case err == nil:
		e.lack(useAnotherStore, "it still has an object after deleting it")
	case !errors.Is(err, ErrNotExist):
		return e.refused("report that an object does not exist", err)
	}
	return nil
}
