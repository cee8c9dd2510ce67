package store

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"

	"everpage/backup/internal/objectname"
)

// Sweeper is a store in which a writer that dies leaves unfinished uploads.
type Sweeper interface {
	// SweepUploads aborts Everpage's uploads below dir that have made no progress since idleSince. It returns the earliest
	// modification time that a remaining upload will give its object, or zero. Times are by the store's clock.
	SweepUploads(ctx context.Context, dir string, idleSince time.Time) (oldest time.Time, err error)
}

// longestUpload is how long an upload is presumed to make progress if its parts cannot be listed.
const longestUpload = 24 * time.Hour

// SweepUploads implements Sweeper. On AWS an object's modification time is the start of its multipart upload.
func (s *S3) SweepUploads(ctx context.Context, dir string, idleSince time.Time) (oldest time.Time, err error) {
	uploads, err := s.uploads(ctx, dir)
	for _, u := range uploads {
		name := strings.TrimPrefix(aws.ToString(u.Key), s.opt.Prefix)
		if !objectname.Deletable(name) {
			continue
		}
		began := aws.ToTime(u.Initiated)
		if _, running := s.uploading.Load(name); !running && began.Before(idleSince) {
			last, listErr := s.lastPart(ctx, u)
			if listErr != nil { // a dead upload must not hold collection back for ever
				last = began.Add(longestUpload)
			}
			if last.Before(idleSince) {
				err = errors.Join(err, s.abort(ctx, u.Key, u.UploadId))
				continue
			}
			err = errors.Join(err, listErr)
		}
		if oldest.IsZero() || began.Before(oldest) {
			oldest = began
		}
	}
	return oldest, s3Error("list uploads", dir, err)
}

func (s *S3) uploads(ctx context.Context, dir string) (all []types.MultipartUpload, err error) {
	in := &s3.ListMultipartUploadsInput{Bucket: &s.opt.Bucket, Prefix: s.key(dir)}
	for {
		page, err := call(ctx, s.conn, func(c *s3.Client) (*s3.ListMultipartUploadsOutput, error) { return c.ListMultipartUploads(ctx, in) })
		if err != nil {
			return all, err
		}
		for _, u := range page.Uploads {
			if strings.HasPrefix(aws.ToString(u.Key), *in.Prefix) {
				all = append(all, u)
			}
		}
		if !aws.ToBool(page.IsTruncated) || aws.ToString(page.NextKeyMarker) == "" {
			return all, nil
		}
		in.KeyMarker, in.UploadIdMarker = page.NextKeyMarker, page.NextUploadIdMarker
	}
}

// lastPart is when an upload last received a part.
func (s *S3) lastPart(ctx context.Context, u types.MultipartUpload) (time.Time, error) {
	return call(ctx, s.conn, func(c *s3.Client) (last time.Time, err error) {
		for pages := s3.NewListPartsPaginator(c, &s3.ListPartsInput{Bucket: &s.opt.Bucket, Key: u.Key, UploadId: u.UploadId}); pages.HasMorePages(); {
			page, err := pages.NextPage(ctx)
			if err != nil {
				return last, err
			}
			for _, p := range page.Parts {
				if at := aws.ToTime(p.LastModified); at.After(last) {
					last = at
				}
			}
		}
		return last, nil
	})
}

func (s *S3) abort(ctx context.Context, key, upload *string) error {
	_, err := call(ctx, s.conn, func(c *s3.Client) (*s3.AbortMultipartUploadOutput, error) {
		return c.AbortMultipartUpload(ctx, &s3.AbortMultipartUploadInput{Bucket: &s.opt.Bucket, Key: key, UploadId: upload})
	})
	return err
}

// minFileIdle protects a temporary file whose writer waits for a rate limit or a slow fsync.
const minFileIdle = time.Hour

// SweepUploads implements Sweeper. Temporary files have no names yet, so it covers all directories.
func (f *File) SweepUploads(_ context.Context, _ string, idleSince time.Time) (time.Time, error) {
	dir := filepath.Join(f.root, temporary)
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return time.Time{}, nil
	}
	for _, e := range entries {
		if !objectname.Deletable(temporary + "/" + e.Name()) {
			continue
		}
		if i, infoErr := e.Info(); infoErr == nil && i.ModTime().Before(idleSince.Add(-minFileIdle)) {
			err = errors.Join(err, os.Remove(filepath.Join(dir, e.Name())))
		}
	}
	return time.Time{}, fileError("list uploads", temporary, err)
}
