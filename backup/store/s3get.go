package store

// This file downloads objects from a bucket, and resumes a transfer that breaks off. It does so below all wrappers, so
// that no reader can be without it.

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"everpage/wal/retry"
)

// Get implements Store.
func (s *S3) Get(ctx context.Context, name string, offset, length int64) (io.ReadCloser, error) {
	return s.getVersion(ctx, name, "", offset, length)
}

// getVersion reads a version of an object; "" is the current one.
func (s *S3) getVersion(ctx context.Context, name, version string, offset, length int64) (io.ReadCloser, error) {
	if err := CheckName(name); err != nil {
		return nil, s3Error("get", name, err)
	}
	if err := checkRange(offset, length); err != nil {
		return nil, &Error{Op: "get", Name: name, Err: err}
	}
	d := &download{s: s, ctx: ctx, name: name, version: version, offset: offset, left: length}
	if err := d.open(); err != nil {
		return nil, err
	}
	wrap := func(err error) error { return s3Error("get", name, err) }
	return &exactly{ReadCloser: d, name: name, length: d.left, wrap: wrap}, nil
}

var errRangeIgnored = errors.New("the service ignores range requests")

// download is the body of an object. If a response breaks off or stalls, it requests the rest of the same object.
type download struct {
	io.ReadCloser
	s       *S3
	ctx     context.Context
	name    string
	version string
	offset  int64
	left    int64 // negative if unknown
	etag    string
	cut     error // why the current response has ended early, if it has
	resumes int   // since the last byte arrived
}

func (d *download) open() error {
	in := &s3.GetObjectInput{Bucket: &d.s.opt.Bucket, Key: d.s.key(d.name), VersionId: optional(d.version)}
	switch {
	case d.left > 0:
		in.Range = aws.String(fmt.Sprintf("bytes=%d-%d", d.offset, d.offset+d.left-1))
	case d.offset > 0:
		in.Range = aws.String(fmt.Sprintf("bytes=%d-", d.offset))
	}
	out, err := call(d.ctx, d.s.conn, func(c *s3.Client) (*s3.GetObjectOutput, error) { return c.GetObject(d.ctx, in) })
	if code, _ := responseOf(err); code == "InvalidRange" {
		return &Error{Op: "get", Name: d.name, Kind: ErrTruncated, Err: fmt.Errorf("offset %d is beyond the end of the object", d.offset)}
	} else if err != nil {
		return s3Error("get", d.name, err)
	}
	if got := aws.ToString(out.ContentRange); !beginsAt(got, d.offset) {
		err = fmt.Errorf("%w: requested %q, received %q", errRangeIgnored, aws.ToString(in.Range), got)
	} else if d.etag != "" && d.etag != aws.ToString(out.ETag) {
		err = errors.New("the object was replaced during the download")
	}
	if err != nil {
		out.Body.Close()
		return s3Error("get", d.name, err)
	}
	if d.left < 0 && out.ContentLength != nil {
		d.left = *out.ContentLength
	}
	d.ReadCloser, d.etag = out.Body, aws.ToString(out.ETag)
	return nil
}

// beginsAt reports whether a response begins at an offset. Without a range it has the whole object, with which RFC 9110
// lets a service answer any request.
func beginsAt(contentRange string, offset int64) bool {
	if contentRange == "" {
		return offset == 0
	}
	return strings.HasPrefix(contentRange, fmt.Sprintf("bytes %d-", offset))
}

// Read implements io.Reader.
func (d *download) Read(p []byte) (int, error) {
	for {
		if d.cut != nil {
			if err := d.resume(); err != nil {
				return 0, err
			}
		}
		n, err := d.ReadCloser.Read(p)
		d.offset += int64(n)
		d.left -= int64(n)
		if n > 0 {
			d.resumes = 0
		}
		if err == nil || err == io.EOF {
			return n, err
		}
		d.cut = err
		if n > 0 {
			return n, nil
		}
	}
}

// resume requests the rest. It pauses only if the previous attempt brought nothing.
func (d *download) resume() error {
	d.Close()
	if d.resumes+1 >= d.s.opt.Attempts {
		return d.failure(fmt.Errorf("%d more requests brought no data", d.resumes))
	}
	if d.resumes > 0 {
		backoff := retry.Backoff{Min: 200 * time.Millisecond, Max: d.s.opt.Backoff}
		if err := retry.Sleep(d.ctx, backoff.After(d.resumes)); err != nil {
			return err
		}
	}
	d.resumes++
	if err := d.open(); err != nil {
		return d.failure(err)
	}
	d.cut = nil
	return nil
}

// failure describes a download that could not be resumed. It does not wrap the errors of the connection, because readers
// would take their io.EOF or io.ErrUnexpectedEOF for the end of the object.
func (d *download) failure(reason error) error {
	if err := d.ctx.Err(); err != nil {
		return err
	}
	kind := ErrUnavailable
	if refusal, ok := errors.AsType[*Error](reason); ok && refusal.Kind != ErrTruncated {
		kind = refusal.Kind
		reason = refusal.Err
	}
	err := fmt.Errorf("the download broke off at byte %d (%v), and could not be resumed: %v", d.offset, d.cut, reason)
	return &Error{Op: "get", Name: d.name, Kind: kind, Err: err}
}
