package store

// This file presents a versioned bucket as it was at an earlier time, which a URL requests with the option as-of.

import (
	"context"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"time"

	awsmiddleware "github.com/aws/aws-sdk-go-v2/aws/middleware"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/smithy-go/middleware"

	"everpage/backup/internal/objectname"
	"everpage/wal/retry"
)

// Past is a read-only Store with every object that a versioned bucket had during one second of its own clock, apart from
// heartbeats, marks and probes. Objects are read by version ID, so later overwrites and deletions have no effect.
//
// AWS dates a multipart upload by its start, so an object that was completed later may be included. No root of that time
// refers to it.
type Past struct {
	catalog *catalog
	second  time.Time
}

// Errors of the option as-of.
var (
	ErrPast        = errors.New("a URL with as-of can only be read")
	ErrUnversioned = errors.New("as-of requires an S3 bucket with versioning")
)

// parseAsOf accepts only times that mean the same on every machine and at every start.
func parseAsOf(values []string) (time.Time, error) {
	if len(values) > 1 {
		return time.Time{}, errors.New("as-of is given more than once")
	}
	t, err := time.Parse(time.RFC3339, strings.ReplaceAll(values[0], " ", "+")) // a query's plus sign is decoded as a space
	if err != nil {
		return t, errors.New("as-of must have a date, a time and a zone, such as 2026-03-01T14:05:00Z or 2026-03-01T15:05:00+01:00")
	}
	return t, nil
}

// presentSlack is how long openPast waits for a second to end. A service's Date header can be two seconds behind.
const presentSlack = 3 * time.Second

// openPast returns a bucket as of a time. That must be over, or the objects could change while they are read.
func openPast(ctx context.Context, bucket *S3, t time.Time) (Store, error) {
	now, err := bucket.checkVersioned(ctx)
	if err != nil {
		return nil, err
	}
	p := &Past{second: t.UTC().Truncate(time.Second)}
	left := p.second.Add(time.Second).Sub(now)
	if left > presentSlack {
		return nil, fmt.Errorf("as-of=%s is in the future: the object store's clock shows %s", formatTime(t), formatTime(now))
	}
	if err := retry.Sleep(ctx, max(left, 0)); err != nil {
		return nil, err
	}
	p.catalog = &catalog{bucket: bucket, dirs: map[string]map[string]life{}, keep: func(name string, l life) bool {
		_, err := p.version(name, l)
		return !errors.Is(err, ErrNotExist)
	}}
	return p, nil
}

// checkVersioned returns the service's time, or ErrUnversioned. A bucket whose versioning is suspended still has versions.
func (s *S3) checkVersioned(ctx context.Context) (time.Time, error) {
	if s.conn.provider == ProviderGCS || s.conn.provider == ProviderR2 {
		return time.Time{}, fmt.Errorf("%w, and the provider %s has no delete markers", ErrUnversioned, s.conn.provider)
	}
	out, err := call(ctx, s.conn, func(c *s3.Client) (*s3.GetBucketVersioningOutput, error) {
		return c.GetBucketVersioning(ctx, &s3.GetBucketVersioningInput{Bucket: &s.opt.Bucket})
	})
	err = s3Error("get the versioning of", s.opt.Bucket, err)
	if err != nil && !errors.Is(err, ErrUnsupported) {
		return time.Time{}, err
	}
	if err != nil || out.Status == "" {
		return time.Time{}, fmt.Errorf("%w, which was never enabled for %s", ErrUnversioned, s)
	}
	return serviceTime(out.ResultMetadata), nil
}

// serviceTime returns the date of a response, or the local time if it has none.
func serviceTime(response middleware.Metadata) time.Time {
	if t, ok := awsmiddleware.GetServerTime(response); ok {
		return t
	}
	return time.Now()
}

func formatTime(t time.Time) string { return t.UTC().Format(time.RFC3339) }

// Versions returns the bucket of an *S3 or a *Past as of now, for a search with At and ListDeleted. Unlike the result of
// Open, it keeps all versions that it lists in memory. It returns ErrUnversioned for any store without versions.
func Versions(ctx context.Context, s Store) (*History, error) {
	if p, ok := s.(*Past); ok {
		s = p.catalog.bucket
	}
	bucket, ok := s.(*S3)
	if !ok {
		return nil, ErrUnversioned
	}
	now, err := bucket.checkVersioned(ctx)
	if err != nil {
		return nil, err
	}
	all := &catalog{bucket: bucket, dirs: map[string]map[string]life{}, keep: func(string, life) bool { return true }}
	return &History{Past{catalog: all, second: now.Add(presentSlack).Truncate(time.Second)}}, nil
}

// History is a Past that also knows the other times.
type History struct{ Past }

// At returns the bucket as of another time. Nothing is listed again.
func (h *History) At(t time.Time) *History {
	return &History{Past{catalog: h.catalog, second: t.Truncate(time.Second)}}
}

// Deletion describes an object that no longer existed.
type Deletion struct {
	Name    string
	Written time.Time // zero if its version has expired
	Deleted time.Time
}

// ListDeleted returns the objects with a prefix that had been deleted before the History's time, in name order.
func (h *History) ListDeleted(ctx context.Context, prefix string) ([]Deletion, error) {
	var list []Deletion
	err := h.catalog.each(ctx, prefix, func(name string, l life) error {
		changes := l.before(h.second)
		if _, exists := l.during(h.second); exists || len(changes) == 0 {
			return nil
		}
		d := Deletion{Name: name}
		for _, c := range slices.Backward(changes) { // of several markers in a row, the first one deleted it
			if !c.deletes {
				d.Written = c.date
				break
			}
			d.Deleted = c.date
		}
		list = append(list, d)
		return nil
	})
	return list, err
}

func (p *Past) String() string { return p.catalog.bucket.String() + "?as-of=" + formatTime(p.second) }

// URL returns the text with which Open returns the same objects.
func (p *Past) URL() string {
	bucket := p.catalog.bucket
	options := slices.DeleteFunc(strings.Split(bucket.query, "&"), func(o string) bool { return o == "" || strings.HasPrefix(o, "as-of=") })
	options = append(options, "as-of="+formatTime(p.second))
	return strings.TrimSuffix(bucket.String(), "/") + "?" + strings.Join(options, "&")
}

// foundByListing matches the objects that nothing refers to. Without the newest of them, a backup merely looks older.
var foundByListing = regexp.MustCompile(`^(sources/[^/]+/)?(root|wal)/`)

// version returns the version that an object had, or ErrNotExist. It refuses to guess in two cases:
//
//   - The latest change is dated before the time, and an earlier one after it. The dates are then wrong.
//   - The oldest change is a deletion after the time. The deleted version is gone, and may have existed at the time.
func (p *Past) version(name string, l life) (change, error) {
	oldest, newest := l[0], l[len(l)-1]
	settled := slices.ContainsFunc(l.before(p.second), func(c change) bool { return c.latest })
	if settled && newest.date.Sub(p.second) >= time.Second {
		return change{}, &Error{Op: "list versions", Name: name, Kind: ErrUnsupported,
			Err: errors.New("their dates contradict their order, so the state as of that time is unknown")}
	}
	if v, ok := l.during(p.second); ok {
		return v, nil
	}
	if oldest.deletes && !oldest.date.Before(p.second) && foundByListing.MatchString(name) && objectname.Deletable(name) {
		return change{}, &Error{Op: "list versions", Name: name, Err: fmt.Errorf("the version that was deleted at %s has expired or was removed, "+
			"so the backup as of %s may be incomplete; choose a later time, or remove that delete marker to use what is left",
			formatTime(oldest.date), formatTime(p.second))}
	}
	return change{}, &Error{Op: "get", Name: name, Kind: ErrNotExist}
}

func (p *Past) find(ctx context.Context, op, name string) (change, error) {
	if err := CheckName(name); err != nil {
		return change{}, s3Error(op, name, err)
	}
	lives, err := p.catalog.around(ctx, name)
	if err != nil {
		return change{}, s3Error(op, name, err)
	}
	l, ok := lives[name]
	if !ok {
		return change{}, &Error{Op: op, Name: name, Kind: ErrNotExist, Err: fmt.Errorf("the bucket has no version of it as of %s", formatTime(p.second))}
	}
	return p.version(name, l)
}

// Get implements Store.
func (p *Past) Get(ctx context.Context, name string, offset, length int64) (io.ReadCloser, error) {
	v, err := p.find(ctx, "get", name)
	if err != nil {
		return nil, err
	}
	return p.catalog.bucket.getVersion(ctx, name, v.id, offset, length)
}

// Stat implements Store.
func (p *Past) Stat(ctx context.Context, name string) (Info, error) {
	v, err := p.find(ctx, "stat", name)
	if err != nil {
		return Info{}, err
	}
	return Info{Name: name, Size: v.size, Modified: v.date}, nil
}

// List implements Store.
func (p *Past) List(ctx context.Context, prefix string, fn func(Info) error) error {
	return p.catalog.each(ctx, prefix, func(name string, l life) error {
		v, err := p.version(name, l)
		if errors.Is(err, ErrNotExist) {
			return nil
		}
		if err != nil {
			return err
		}
		return fn(Info{Name: name, Size: v.size, Modified: v.date})
	})
}

// Put implements Store. It always fails.
func (p *Past) Put(_ context.Context, name string, _ Body) error {
	return &Error{Op: "put", Name: name, Kind: ErrUnsupported, Err: ErrPast}
}

// Delete implements Store. It always fails.
func (p *Past) Delete(_ context.Context, name string) error {
	return &Error{Op: "delete", Name: name, Kind: ErrUnsupported, Err: ErrPast}
}
