package store

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/smithy-go"
)

// S3Options configures an S3 store. Only Bucket is required. Credentials come from the standard AWS sources: the
// environment, shared files and roles.
type S3Options struct {
	Bucket    string
	Prefix    string   // of all names, "" or ending with a slash
	Endpoint  string   // URL of a service that is not AWS
	Provider  Provider // "": recognized by Endpoint
	Region    string   // default us-east-1; corrected if the service reports another
	PathStyle bool     // the bucket in the path instead of in the host's name
	Profile   string   // of the shared files
	CA        string   // file with certificates to trust besides the system's

	Unconditional bool // the service is accepted without conditional writes, and is sent none

	StorageClass string
	SSE          string // AES256 or aws:kms
	SSEKey       string // KMS key id

	Attempts int           // attempts per request; default 5
	Backoff  time.Duration // maximum delay between attempts; default 5 s
	Stall    time.Duration // time without progress after which an attempt is aborted; default 60 s
	PartSize int64         // larger bodies use multipart upload; default 32 MiB
}

// S3 is a store in a bucket.
type S3 struct {
	opt   S3Options
	conn  *connection
	query string // of the URL, if Open has opened it

	// What was learned about the service.
	unconditional atomic.Bool // it lacks conditional writes
	useMD5        atomic.Bool // it takes Content-MD5 instead of a CRC-32C
	versionIDs    atomic.Bool // it gives objects version IDs
	classWorks    atomic.Bool // it has accepted the storage class

	uploading *sync.Map // names of this process's multipart uploads
}

const minPart = 5 << 20 // what S3 takes

// OpenS3 creates a client without contacting the service.
func OpenS3(ctx context.Context, opt S3Options) (*S3, error) {
	if opt.Bucket == "" {
		return nil, errors.New("store: the bucket is missing: use the form s3://BUCKET/PREFIX")
	}
	opt.PartSize = cmp.Or(opt.PartSize, 32<<20)
	if opt.PartSize < minPart {
		return nil, fmt.Errorf("store: invalid part size of %d bytes: S3 requires at least %d", opt.PartSize, minPart)
	}
	opt.Attempts = cmp.Or(opt.Attempts, 5)
	opt.Backoff = cmp.Or(opt.Backoff, 5*time.Second)
	opt.Stall = cmp.Or(opt.Stall, 60*time.Second)
	conn, err := connect(ctx, opt)
	if err != nil {
		return nil, err
	}
	s := &S3{opt: opt, conn: conn, uploading: new(sync.Map)}
	s.unconditional.Store(opt.Unconditional)
	s.useMD5.Store(conn.provider != ProviderS3)
	return s, nil
}

func (s *S3) String() string { return "s3://" + s.opt.Bucket + "/" + s.opt.Prefix }

func (s *S3) key(name string) *string { return aws.String(s.opt.Prefix + name) }

// responseOf returns the service's error code and the HTTP status, as far as err has them.
func responseOf(err error) (code string, status int) {
	if api, ok := errors.AsType[smithy.APIError](err); ok {
		code = api.ErrorCode()
	}
	var response interface{ HTTPStatusCode() int }
	if errors.As(err, &response) {
		status = response.HTTPStatusCode()
	}
	return code, status
}

func isBadDigest(code string) bool {
	return code == "BadDigest" || code == "InvalidDigest" || code == "XAmzContentChecksumMismatch" || code == "XAmzContentSHA256Mismatch"
}

func s3Error(op, name string, err error) error {
	if err == nil {
		return nil
	}
	if _, ok := errors.AsType[*Error](err); ok {
		return err
	}
	e := &Error{Op: op, Name: name, Err: err}
	code, status := responseOf(err)
	keys, lacksKeys := errors.AsType[credentialsError](err)
	switch {
	case errors.Is(err, ErrName):
		e.Kind = ErrName
	case errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
	case keys.renewal:
		e.Kind = ErrUnavailable
		e.summary = "the credentials for the object store could not be renewed"
	case lacksKeys:
		e.Kind = ErrAuth
		e.summary = "no credentials were found for the object store (in a file, they are named aws_access_key_id and aws_secret_access_key)"
	case errors.As(err, new(*tls.CertificateVerificationError)):
		e.Kind = ErrUnavailable
		e.summary = "the object store's certificate is not accepted (ca=FILE in the URL adds an authority)"
	case code == "NoSuchBucket":
		e.Kind = ErrUnavailable
		e.summary = "the bucket does not exist"
	case code == "InvalidObjectState":
		e.Kind = ErrArchived
		e.Err = fmt.Errorf("%w; restore the objects, copy them to a storage class with immediate access, "+
			"and exclude them from the bucket's lifecycle rules", err)
	case status == http.StatusNotImplemented || code == "NotImplemented":
		e.Kind = ErrUnsupported
	case code == "NoSuchKey" || code == "NotFound" || (status == http.StatusNotFound && code != "NoSuchUpload"):
		e.Kind = ErrNotExist
	case code == "PreconditionFailed" || status == http.StatusPreconditionFailed:
		e.Kind = ErrExists
	case code == "SlowDown" || code == "Throttling" || code == "RequestLimitExceeded" || status == http.StatusServiceUnavailable || status == http.StatusTooManyRequests:
		e.Kind = ErrThrottled
	case status == http.StatusForbidden || status == http.StatusUnauthorized || code == "ExpiredToken" || code == "InvalidToken":
		e.Kind = ErrAuth
	case status == http.StatusMovedPermanently:
		e.Kind, e.Err = ErrUnavailable, fmt.Errorf("%w; the bucket is in another region: correct region= or endpoint= in --store", err)
	default:
		e.Kind = ErrUnavailable
	}
	return e
}

// Stat implements Store.
func (s *S3) Stat(ctx context.Context, name string) (Info, error) {
	if err := CheckName(name); err != nil {
		return Info{}, s3Error("stat", name, err)
	}
	out, err := call(ctx, s.conn, func(c *s3.Client) (*s3.HeadObjectOutput, error) {
		return c.HeadObject(ctx, &s3.HeadObjectInput{Bucket: &s.opt.Bucket, Key: s.key(name)})
	})
	if err != nil {
		return Info{}, s3Error("stat", name, err)
	}
	return Info{Name: name, Size: aws.ToInt64(out.ContentLength), Modified: aws.ToTime(out.LastModified)}, nil
}

// Delete implements Store.
func (s *S3) Delete(ctx context.Context, name string) error {
	if err := CheckName(name); err != nil {
		return s3Error("delete", name, err)
	}
	_, err := call(ctx, s.conn, func(c *s3.Client) (*s3.DeleteObjectOutput, error) {
		return c.DeleteObject(ctx, &s3.DeleteObjectInput{Bucket: &s.opt.Bucket, Key: s.key(name)})
	})
	if err = s3Error("delete", name, err); errors.Is(err, ErrNotExist) {
		return nil
	}
	return err
}

// List implements Store. It sorts the whole listing, because directory buckets list in any order.
func (s *S3) List(ctx context.Context, prefix string, fn func(Info) error) error {
	dir := prefix
	if strings.HasSuffix(s.opt.Bucket, "--x-s3") { // a directory bucket takes only prefixes that end in a slash
		dir = prefix[:strings.LastIndexByte(prefix, '/')+1]
	}
	var found []Info
	for in := (&s3.ListObjectsV2Input{Bucket: &s.opt.Bucket, Prefix: s.key(dir)}); ; {
		page, err := call(ctx, s.conn, func(c *s3.Client) (*s3.ListObjectsV2Output, error) { return c.ListObjectsV2(ctx, in) })
		if err != nil {
			return s3Error("list", prefix, err)
		}
		for _, o := range page.Contents {
			name := strings.TrimPrefix(aws.ToString(o.Key), s.opt.Prefix)
			if name != "" && strings.HasPrefix(name, prefix) && !strings.HasSuffix(name, "/") { // not a directory's marker
				found = append(found, Info{Name: name, Size: aws.ToInt64(o.Size), Modified: aws.ToTime(o.LastModified)})
			}
		}
		if !aws.ToBool(page.IsTruncated) {
			break
		}
		if next := aws.ToString(page.NextContinuationToken); next == "" || next == aws.ToString(in.ContinuationToken) {
			return &Error{Op: "list", Name: prefix, Kind: ErrUnsupported, Err: errors.New("the listing is truncated and cannot be continued (ListObjectsV2)")}
		}
		in.ContinuationToken = page.NextContinuationToken
	}
	slices.SortFunc(found, func(a, b Info) int { return strings.Compare(a.Name, b.Name) })
	return each(found, fn)
}
