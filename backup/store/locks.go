package store

// This file checks whether Object Lock still protects the backup. A bucket's default retention locks each version for a
// period from its upload, but old layers, the claim and the keys stay needed for longer.

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"golang.org/x/sync/errgroup"

	"everpage/backup/internal/objectname"
)

// lastingPrefixes are those of the objects that can be needed for long. Garbage collection removes the unneeded ones
// within hours, and a lock lasts at least a day, so an object that outlives its lock is taken to be needed.
var lastingPrefixes = []string{"layers/", "manifests/", "wal/", "sources/", "owner/0", keysDir}

var claimOrKey = regexp.MustCompile(`^(owner/[0-9a-f]{16}|keys/[^/]+)$`)

// lock is the lock of an object's current version.
type lock struct {
	name  string
	until time.Time // zero if it has none
}

// ReviewLocks warns if the lock of a needed object has ended, or will within a quarter of the default period. It takes a
// sample, which costs at most three requests for each of lastingPrefixes. It returns nothing if the bucket has no Object
// Lock, or if the node may not ask whether it has.
func (s *S3) ReviewLocks(ctx context.Context) []Problem {
	out, err := call(ctx, s.conn, func(c *s3.Client) (*s3.GetObjectLockConfigurationOutput, error) {
		return c.GetObjectLockConfiguration(ctx, &s3.GetObjectLockConfigurationInput{Bucket: &s.opt.Bucket})
	})
	if err != nil || out.ObjectLockConfiguration == nil || out.ObjectLockConfiguration.ObjectLockEnabled != types.ObjectLockEnabledEnabled {
		return nil
	}
	now, period := serviceTime(out.ResultMetadata), defaultPeriod(out.ObjectLockConfiguration.Rule)
	due := now.Add(period / 4)

	samples := make([][]lock, len(lastingPrefixes))
	var requests errgroup.Group
	for i, prefix := range lastingPrefixes {
		requests.Go(func() (err error) {
			samples[i], err = s.sampleLocks(ctx, prefix, due.Add(-period))
			return err
		})
	}
	if err := requests.Wait(); err != nil {
		cause, _ := responseOf(err)
		return lockProblem("the locks could not be read: "+cmp.Or(cause, err.Error()), "allow s3:GetObjectRetention")
	}
	locks := slices.Concat(samples...)
	if len(locks) == 0 {
		return nil
	}
	first := slices.MinFunc(locks, func(a, b lock) int { return a.until.Compare(b.until) })
	remedy := fmt.Sprintf("extend the locks of all current objects in %s regularly (PutObjectRetention); see docs/reference/store.md#extend-the-locks", s)
	if period == 0 {
		remedy = "give the bucket a default retention, and " + remedy
	}
	switch {
	case first.until.IsZero():
		return lockProblem(fmt.Sprintf("it reports no lock for %s, which is still needed", first.name), remedy)
	case first.until.Before(now):
		return lockProblem(fmt.Sprintf("the lock of %s, which is still needed, ended at %s", first.name, formatTime(first.until)), remedy)
	case first.until.Before(due):
		return lockProblem(fmt.Sprintf("the lock of %s, which is still needed, ends at %s", first.name, formatTime(first.until)), remedy)
	}
	return nil
}

// lockProblem returns a warning, which doctor recognizes by its first words.
func lockProblem(what, remedy string) []Problem {
	return []Problem{{What: "the bucket has Object Lock, but " + what, Remedy: remedy, Warning: true}}
}

// defaultPeriod returns how long a new version is locked, or 0.
func defaultPeriod(rule *types.ObjectLockRule) time.Duration {
	if rule == nil || rule.DefaultRetention == nil {
		return 0
	}
	days := aws.ToInt32(rule.DefaultRetention.Days) + 365*aws.ToInt32(rule.DefaultRetention.Years)
	return time.Duration(days) * 24 * time.Hour
}

// sampleLocks reads the locks of two objects on the first page of a listing. The oldest shows whether the last extension
// has run out. The newest one written before dueIfBefore shows whether an extension has come since its upload.
func (s *S3) sampleLocks(ctx context.Context, prefix string, dueIfBefore time.Time) ([]lock, error) {
	page, err := call(ctx, s.conn, func(c *s3.Client) (*s3.ListObjectsV2Output, error) {
		return c.ListObjectsV2(ctx, &s3.ListObjectsV2Input{Bucket: &s.opt.Bucket, Prefix: s.key(prefix)})
	})
	if err != nil {
		return nil, err
	}
	var ours []Info
	for _, o := range page.Contents {
		name := strings.TrimPrefix(aws.ToString(o.Key), s.opt.Prefix)
		if claimOrKey.MatchString(name) || (objectname.Deletable(name) && !transient.MatchString(name)) {
			ours = append(ours, Info{Name: name, Modified: aws.ToTime(o.LastModified)})
		}
	}
	if len(ours) == 0 {
		return nil, nil
	}
	slices.SortStableFunc(ours, func(a, b Info) int { return a.Modified.Compare(b.Modified) })
	sample := []Info{ours[0]}
	due, _ := slices.BinarySearchFunc(ours, dueIfBefore, func(i Info, t time.Time) int { return i.Modified.Compare(t) })
	if due > 1 {
		sample = append(sample, ours[due-1])
	}
	var locks []lock
	for _, object := range sample {
		out, err := call(ctx, s.conn, func(c *s3.Client) (*s3.GetObjectRetentionOutput, error) {
			return c.GetObjectRetention(ctx, &s3.GetObjectRetentionInput{Bucket: &s.opt.Bucket, Key: s.key(object.Name)})
		})
		switch code, _ := responseOf(err); {
		case code == "NoSuchKey", code == "MethodNotAllowed": // it was collected meanwhile
		case code == "NoSuchObjectLockConfiguration", err == nil && out.Retention == nil:
			locks = append(locks, lock{name: object.Name})
		case err != nil:
			return nil, err
		default:
			locks = append(locks, lock{name: object.Name, until: aws.ToTime(out.Retention.RetainUntilDate)})
		}
	}
	return locks, nil
}
