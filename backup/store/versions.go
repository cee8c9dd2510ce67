package store

// This file lists the versions in a bucket. A versioned bucket records each change of an object: a write adds a version,
// and a deletion adds a delete marker. past.go presents the result as a Store.

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"everpage/wal/retry"
)

// change is a version of an object, or a delete marker.
type change struct {
	id      string
	date    time.Time
	size    int64
	deletes bool // it is a delete marker
	latest  bool
}

// tieRank orders changes of the same date, which are common, since AWS reports whole seconds. Where the listing does not
// say whether a deletion or a write came last, the write counts: an extra object is harmless, and a missing one is not.
func (c change) tieRank() int {
	switch {
	case c.latest:
		return 2
	case c.deletes:
		return 0
	}
	return 1
}

// life is the changes of one object, oldest first. It is never empty.
type life []change

// newLife orders the changes from a listing, which has the newest first.
func newLife(listed []change) life {
	slices.Reverse(listed)
	slices.SortStableFunc(listed, func(a, b change) int {
		return cmp.Or(a.date.Compare(b.date), cmp.Compare(a.tieRank(), b.tieRank()))
	})
	return listed
}

// before returns the changes that are dated before a time.
func (l life) before(t time.Time) []change {
	n, _ := slices.BinarySearchFunc(l, t, func(c change, t time.Time) int { return c.date.Compare(t) })
	return l[:n]
}

// during returns the version that the object had during a second: the one from the start of that second, or else the first
// one written in it. The writes of that second thus count, but nothing that it destroyed is missing.
func (l life) during(second time.Time) (change, bool) {
	first := max(len(l.before(second))-1, 0)
	for _, c := range l.before(second.Add(time.Second))[first:] {
		if !c.deletes {
			return c, true
		}
	}
	return change{}, false
}

// catalog lists the versions of a directory when they are first needed, and remembers them.
type catalog struct {
	bucket *S3
	keep   func(name string, l life) bool // which objects are worth their memory

	mu   retry.Mutex
	dirs map[string]map[string]life // by top-level directory, then by object name; "" is the whole store
}

// around returns at least the objects that have a prefix. The caller must not change the result.
func (c *catalog) around(ctx context.Context, prefix string) (map[string]life, error) {
	if err := c.mu.LockContext(ctx); err != nil {
		return nil, err
	}
	defer c.mu.Unlock()
	dir := prefix[:strings.IndexByte(prefix, '/')+1]
	for _, listed := range []string{dir, ""} {
		if lives, ok := c.dirs[listed]; ok {
			return lives, nil
		}
	}
	lives := map[string]life{}
	err := c.bucket.listVersions(ctx, dir, func(name string, l life) {
		if c.keep(name, l) {
			lives[name] = l
		}
	})
	if err != nil {
		return nil, err
	}
	c.dirs[dir] = lives
	return lives, nil
}

// each calls fn for the objects that have a prefix, in name order.
func (c *catalog) each(ctx context.Context, prefix string, fn func(name string, l life) error) error {
	lives, err := c.around(ctx, prefix)
	if err != nil {
		return err
	}
	names := slices.Collect(maps.Keys(lives))
	names = slices.DeleteFunc(names, func(name string) bool { return !strings.HasPrefix(name, prefix) })
	slices.Sort(names)
	for _, name := range names {
		if err := fn(name, lives[name]); err != nil {
			return err
		}
	}
	return nil
}

// transient matches the prefixes of objects that only a running cluster needs. They can have millions of versions.
var transient = regexp.MustCompile(`^(mark/|owner/heartbeat-|(sources/[^/]+/)?probe/)`)

// listVersions calls fn once for each object below dir, in any order. It jumps over transient objects, so that each of
// their prefixes costs at most one request.
func (s *S3) listVersions(ctx context.Context, dir string, fn func(name string, l life)) error {
	in := &s3.ListObjectVersionsInput{Bucket: &s.opt.Bucket, Prefix: s.key(dir)}
	pending := map[string][]change{} // by key
	for {
		page, err := call(ctx, s.conn, func(c *s3.Client) (*s3.ListObjectVersionsOutput, error) { return c.ListObjectVersions(ctx, in) })
		if err != nil {
			return s3Error("list versions", dir, err)
		}
		addChanges(pending, page)
		more, next := aws.ToBool(page.IsTruncated), aws.ToString(page.NextKeyMarker)
		for key, changes := range pending {
			if more && strings.HasPrefix(next, key) { // it may continue on the next page; MinIO appends to the marker
				continue
			}
			delete(pending, key)
			name := strings.TrimPrefix(key, s.opt.Prefix)
			if CheckName(name) == nil && !transient.MatchString(name) {
				fn(name, newLife(changes))
			}
		}
		if !more {
			return nil
		}
		nextID := aws.ToString(page.NextVersionIdMarker)
		if prefix := transient.FindString(strings.TrimPrefix(next, s.opt.Prefix)); prefix != "" && next < *s.key(prefix + "~") {
			next, nextID = *s.key(prefix + "~"), "" // no valid name has a greater character
		}
		if next == "" || (next == aws.ToString(in.KeyMarker) && nextID == aws.ToString(in.VersionIdMarker)) {
			return &Error{Op: "list versions", Name: dir, Kind: ErrUnsupported, Err: errors.New("the listing is truncated and cannot be continued")}
		}
		in.KeyMarker, in.VersionIdMarker = &next, optional(nextID)
	}
}

func addChanges(byKey map[string][]change, page *s3.ListObjectVersionsOutput) {
	for _, v := range page.Versions {
		key, id := aws.ToString(v.Key), cmp.Or(aws.ToString(v.VersionId), "null")
		byKey[key] = append(byKey[key], change{id: id, date: dateOf(id, v.LastModified), size: aws.ToInt64(v.Size), latest: aws.ToBool(v.IsLatest)})
	}
	for _, m := range page.DeleteMarkers {
		key, id := aws.ToString(m.Key), aws.ToString(m.VersionId)
		byKey[key] = append(byKey[key], change{id: id, date: dateOf(id, m.LastModified), deletes: true, latest: aws.ToBool(m.IsLatest)})
	}
}

// A ULID is an ID in base 32 whose first ten digits are its Unix time in milliseconds.
const ulidDigits = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"

var ulid = regexp.MustCompile(`^0[1-3][` + ulidDigits + `]{24}$`) // of the years 2004 to 2109

// dateOf returns when a change was made. versitygw reports the time of the deletion for a version, and that of the write
// for its delete marker, but its version IDs are ULIDs, which have the true time.
func dateOf(id string, reported *time.Time) time.Time {
	if !ulid.MatchString(id) {
		return aws.ToTime(reported)
	}
	var ms int64
	for _, digit := range id[:10] {
		ms = ms*32 + int64(strings.IndexRune(ulidDigits, digit))
	}
	return time.UnixMilli(ms).UTC()
}
