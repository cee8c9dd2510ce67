package store

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
)

// isArchiveClass reports whether objects of a storage class must be restored before they can be read.
func isArchiveClass(class string) bool {
	return strings.EqualFold(class, "GLACIER") || strings.EqualFold(class, "DEEP_ARCHIVE")
}

// ReviewBucket looks for settings of the bucket that endanger the objects below dirs or keep deleted ones. Settings
// that the keys may not read are skipped. Call it after Examine, whose writes show whether there are versions.
func (s *S3) ReviewBucket(ctx context.Context, dirs []string) (problems []Problem) {
	if s.opt.Unconditional {
		problems = append(problems, Problem{
			What:    "its URL turns off conditional writes (If-None-Match), so " + unconditionalRisk,
			Remedy:  "start only one new cluster, recovery or copy there at a time; remove conditional-writes=false once the service has them",
			Warning: true,
		})
	}
	var rules []types.LifecycleRule
	lifecycle, err := call(ctx, s.conn, func(c *s3.Client) (*s3.GetBucketLifecycleConfigurationOutput, error) {
		return c.GetBucketLifecycleConfiguration(ctx, &s3.GetBucketLifecycleConfigurationInput{Bucket: &s.opt.Bucket})
	})
	if err == nil {
		rules = slices.DeleteFunc(lifecycle.Rules, func(r types.LifecycleRule) bool { return !s.covers(r, dirs) })
	}
	code, _ := responseOf(err)
	rulesKnown := (err == nil && s.conn.provider != ProviderGCS) || code == "NoSuchLifecycleConfiguration" // Google's have another format
	for _, r := range rules {
		problems = append(problems, s.ruleProblems(r)...)
	}
	if what := whatStays(rules, rulesKnown); what != "" && s.versioned(ctx) {
		remedy := "add a rule that expires noncurrent versions (NoncurrentVersionExpiration) and their delete markers (ExpiredObjectDeleteMarker)"
		problems = append(problems, Problem{What: what, Remedy: remedy, Warning: true})
	}
	aborts := slices.ContainsFunc(rules, func(r types.LifecycleRule) bool { return r.AbortIncompleteMultipartUpload != nil })
	uploads, err := s.uploads(ctx, dirs[0])
	if len(uploads) > 0 {
		_, err = s.lastPart(ctx, uploads[0])
	}
	if !aborts && errors.Is(s3Error("list uploads", dirs[0], err), ErrAuth) {
		problems = append(problems, Problem{
			What: "the credentials are not permitted to list multipart uploads or their parts, " +
				"so uploads left by a killed process are aborted late or never",
			Remedy: "allow s3:ListBucketMultipartUploads, s3:ListMultipartUploadParts and s3:AbortMultipartUpload", Warning: true,
		})
	}
	return problems
}

// whatStays describes what lifecycle rules leave of a deleted object in a versioned bucket, or returns "".
func whatStays(rules []types.LifecycleRule, known bool) string {
	var versionsExpire, markersExpire bool
	for _, r := range rules {
		if r.NoncurrentVersionExpiration != nil {
			versionsExpire = true
		}
		if r.Expiration != nil && aws.ToBool(r.Expiration.ExpiredObjectDeleteMarker) {
			markersExpire = true
		}
	}
	switch {
	case !known:
		return "the bucket keeps versions of deleted objects, so garbage collection frees space only if a lifecycle rule expires them; " +
			"the rules could not be read"
	case !versionsExpire:
		return "the bucket keeps versions of deleted objects and no lifecycle rule expires them, so garbage collection frees no space"
	case !markersExpire:
		return "no lifecycle rule removes the bucket's delete markers, so they accumulate and slow down listings"
	}
	return ""
}

func (s *S3) versioned(ctx context.Context) bool {
	out, err := call(ctx, s.conn, func(c *s3.Client) (*s3.GetBucketVersioningOutput, error) {
		return c.GetBucketVersioning(ctx, &s3.GetBucketVersioningInput{Bucket: &s.opt.Bucket})
	})
	if err == nil && out.Status != "" {
		return out.Status == types.BucketVersioningStatusEnabled
	}
	return s.versionIDs.Load() && s.conn.provider != ProviderR2 // R2 has no versioning, whatever its answers say
}

// covers reports whether a rule applies to objects below one of dirs. They have no tags.
func (s *S3) covers(r types.LifecycleRule, dirs []string) bool {
	//lint:ignore SA1019 buckets still have rules of the older form
	prefix := aws.ToString(r.Prefix)
	if f := r.Filter; f != nil {
		if f.Tag != nil || f.And != nil && len(f.And.Tags) > 0 {
			return false
		}
		if prefix += aws.ToString(f.Prefix); f.And != nil {
			prefix += aws.ToString(f.And.Prefix)
		}
	}
	return r.Status == types.ExpirationStatusEnabled && slices.ContainsFunc(dirs, func(dir string) bool {
		return strings.HasPrefix(s.opt.Prefix+dir, prefix) || strings.HasPrefix(prefix, s.opt.Prefix+dir)
	})
}

func (s *S3) ruleProblems(r types.LifecycleRule) (problems []Problem) {
	id, remedy := aws.ToString(r.ID), fmt.Sprintf("exclude %s from that rule", s)
	if x := r.Expiration; x != nil && (aws.ToInt32(x.Days) > 0 || x.Date != nil) {
		problems = append(problems, Problem{What: fmt.Sprintf("lifecycle rule %q deletes objects by age, but a recovery needs old objects too", id), Remedy: remedy})
	}
	for _, t := range r.Transitions {
		if isArchiveClass(string(t.StorageClass)) {
			problems = append(problems, Problem{What: fmt.Sprintf("lifecycle rule %q moves objects to %s, where they cannot be read", id, t.StorageClass), Remedy: remedy})
		}
	}
	return problems
}
