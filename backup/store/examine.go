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
	Warning bool // it is a cost or a risk, but the backup works
}

func (p Problem) String() string { return p.What + "; " + p.Remedy }

// Examine tests what Store promises, with an object below dir that it removes again, and returns what s lacks. An
// error means that the store did not answer. s must not be a wrapper of another store.
//
// An S3 store that lacks conditional writes afterwards checks for a name before it writes.
func Examine(ctx context.Context, s Store, dir string) ([]Problem, error) {
	return examine(ctx, s, dir, false)
}

// ExamineCopy is Examine for a second copy, whose writer need not be allowed to delete. Its object therefore stays, and
// serves all later examinations. The lack of conditional writes is only a warning.
func ExamineCopy(ctx context.Context, s Store, dir string) ([]Problem, error) {
	return examine(ctx, s, dir, true)
}

// copyProbe has the form of the random names, so that a cluster which is recovered from the copy collects it.
const copyProbe = "examine-AAAAAAAAAAAAAAAAAAAAAAAAAA"

func examine(ctx context.Context, s Store, dir string, ofCopy bool) ([]Problem, error) {
	bucket, isBucket := s.(*S3)
	// Wrong keys or a wrong address say nothing about the store.
	if err := s.List(ctx, dir, func(Info) error { return nil }); err != nil {
		return nil, err
	}
	var e examination
	for range 2 { // a lack must show twice: a collection may have removed the object, or a request was denied by chance
		e = examination{store: s, name: dir + "examine-" + rand.Text(), ofCopy: ofCopy, unconditional: isBucket && bucket.opt.Unconditional}
		if ofCopy {
			e.name = dir + copyProbe
		}
		if err := e.run(ctx); err != nil {
			return nil, err
		}
		if len(e.lacks) == 0 {
			break
		}
	}
	if isBucket {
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
	ofCopy        bool
	lacks         []Problem
	unconditional bool
}

const useAnotherStore = "use another object store, or a newer version of this one"

const unconditionalRisk = "two clusters or copy commands that start at the same moment could both claim it, " +
	"and overwrite or delete each other's objects"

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
		e.lack("grant the permissions in docs/reference/store.md#permissions", "it denies permission to %s (%v)", action, err)
	case !errors.Is(err, ErrUnavailable), errors.Is(err, errRangeIgnored), isFile, status >= 400 && status < 500 && status != 408 && status != 409:
		e.lack("correct the store's URL or settings, or use another object store", "it cannot %s (%v)", action, err)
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
	if err != nil && !errors.Is(err, ErrExists) { // a copy has it already, or the answer to a first attempt was lost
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
	if bucket, ok := e.store.(*S3); ok && !e.unconditional {
		return bucket.put(ctx, e.name, Bytes(body), conditional)
	}
	return e.store.Put(ctx, e.name, Bytes(body))
}

func (e *examination) lackConditions(what string) {
	e.unconditional = true
	e.lacks = append(e.lacks, Problem{
		What:    what + ", so " + unconditionalRisk,
		Remedy:  useAnotherStore + "; to accept that risk, add conditional-writes=false to its URL",
		Warning: e.ofCopy,
	})
}

func (e *examination) read(ctx context.Context) error {
	got, err := ReadAll(ctx, e.store, e.name, 0, -1)
	if err != nil {
		return e.refused("read an object that was just written", err)
	}
	if !bytes.Equal(got, examineBody) {
		e.lack(useAnotherStore, "it returns data that differs from what was written to %s", e.name)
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
	body := []byte("overwritten")
	if e.ofCopy {
		body = examineBody // the next examination reads it
	}
	switch err := e.create(ctx, body); {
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
	if e.ofCopy {
		return nil
	}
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
