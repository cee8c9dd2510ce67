package store

import (
	"bytes"
	"context"
	"crypto/md5"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"io"
	"net/http"
	"regexp"
	"strings"
	"sync/atomic"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"

	"everpage/wal/retry"
)

// writeMode says how a write finds out that its name is taken.
type writeMode int

const (
	conditional writeMode = iota // by If-None-Match
	checkFirst                   // by a request beforehand, which is not atomic: for a service that lacks conditional writes
)

// Put implements Store. The service verifies a checksum of what it received.
func (s *S3) Put(ctx context.Context, name string, body Body) error {
	if s.unconditional.Load() {
		return s.put(ctx, name, body, checkFirst)
	}
	err := s.put(ctx, name, body, conditional)
	if !errors.Is(err, ErrUnsupported) {
		return err
	}
	err = s.put(ctx, name, body, checkFirst)
	if err == nil {
		s.unconditional.Store(true) // until the next examination
	}
	return err
}

func (s *S3) put(ctx context.Context, name string, body Body, mode writeMode) error {
	if err := CheckName(name); err != nil {
		return s3Error("put", name, err)
	}
	inDoubt := new(atomic.Bool)
	ctx = context.WithValue(ctx, inDoubtKey{}, inDoubt)
	backoff := retry.Backoff{Min: 200 * time.Millisecond, Max: s.opt.Backoff}
	for attempt := 1; ; attempt++ {
		err := s.putOnce(ctx, name, body, mode)
		code, status := responseOf(err)
		switch {
		case errors.Is(err, ErrExists) && inDoubt.Load(), code == "NoSuchUpload":
			// A request whose response was lost may have created the object.
			same, readErr := s.holds(ctx, name, body)
			switch {
			case errors.Is(readErr, ErrNotExist):
				err = &Error{Op: "put", Name: name, Kind: ErrUnavailable, Err: errors.New("the upload was removed concurrently")}
			case readErr != nil:
				return readErr
			case same:
				return nil
			default:
				return &Error{Op: "put", Name: name, Kind: ErrExists}
			}
		case status == http.StatusConflict: // with a concurrent request; a multipart upload must start over
		default:
			return err
		}
		if attempt >= s.opt.Attempts || retry.Sleep(ctx, backoff.After(attempt)) != nil {
			return err
		}
	}
}

// holds reports whether an object consists of exactly the bytes of body.
func (s *S3) holds(ctx context.Context, name string, body Body) (bool, error) {
	r, err := s.Get(ctx, name, 0, -1)
	if err != nil {
		return false, err
	}
	defer r.Close()
	stored, ours := sha256.New(), sha256.New()
	if _, err := io.Copy(stored, io.LimitReader(r, body.Size()+1)); err != nil {
		return false, err
	}
	if _, err := io.Copy(ours, io.NewSectionReader(body, 0, body.Size())); err != nil {
		return false, &Error{Op: "put", Name: name, Err: err}
	}
	return bytes.Equal(stored.Sum(nil), ours.Sum(nil)), nil
}

func (s *S3) putOnce(ctx context.Context, name string, body Body, mode writeMode) error {
	write := s.putWhole
	// For a multipart upload, sending everything only to learn that the name is taken would be a waste.
	if multipart := body.Size() > s.opt.PartSize; multipart || mode == checkFirst {
		if _, err := s.Stat(ctx, name); err == nil {
			return &Error{Op: "put", Name: name, Kind: ErrExists}
		} else if !errors.Is(err, ErrNotExist) {
			return err
		}
		if multipart {
			write = s.putParts
		}
	}
	var ifNoneMatch *string
	if mode == conditional {
		ifNoneMatch = aws.String("*")
	}
	useMD5 := s.useMD5.Load()
	err := write(ctx, name, body, ifNoneMatch, useMD5)
	if !useMD5 && rejectsChecksumHeader(err) {
		s.useMD5.Store(true)
		err = write(ctx, name, body, ifNoneMatch, true)
	}
	return s3Error("put", name, err)
}

func rejectsChecksumHeader(err error) bool {
	code, status := responseOf(err)
	return (status == http.StatusBadRequest || status == http.StatusNotImplemented) && !isBadDigest(code) && strings.Contains(strings.ToLower(err.Error()), "x-amz-checksum")
}

// digest is the checksum of a request's body. One of its fields is set.
type digest struct{ crc32c, md5 *string }

func digestOf(body Body, offset, length int64, useMD5 bool) (digest, error) {
	if useMD5 {
		h := md5.New()
		_, err := io.CopyN(h, io.NewSectionReader(body, offset, length), length)
		return digest{md5: aws.String(base64.StdEncoding.EncodeToString(h.Sum(nil)))}, err
	}
	crc, err := sum(body, offset, length)
	return digest{crc32c: aws.String(base64.StdEncoding.EncodeToString(binary.BigEndian.AppendUint32(nil, crc)))}, err
}

func optional(s string) *string {
	if s == "" {
		return nil
	}
	return &s
}

// bulky matches layers and whole WAL segments. All other objects are small, and most of them short-lived.
var bulky = regexp.MustCompile(`^(sources/[^/]+/)?(layers/.*|wal/.*/[0-9A-F]{24})$`)

// storageClass returns the class of a new object. Only bulky objects get one, because the cheaper classes bill a minimum
// size and duration. So does the object of Examine until the service has accepted the class, so that a wrong one shows at
// the start. An archive class is never used: Examine reports it.
func (s *S3) storageClass(name string) types.StorageClass {
	trial := strings.Contains(name, "/examine-") && !s.classWorks.Load()
	if isArchiveClass(s.opt.StorageClass) || (!trial && !bulky.MatchString(name)) {
		return ""
	}
	return types.StorageClass(s.opt.StorageClass)
}

func (s *S3) putWhole(ctx context.Context, name string, body Body, ifNoneMatch *string, useMD5 bool) error {
	d, err := digestOf(body, 0, body.Size(), useMD5)
	if err != nil {
		return &Error{Op: "put", Name: name, Err: err}
	}
	out, err := call(ctx, s.conn, func(c *s3.Client) (*s3.PutObjectOutput, error) {
		return c.PutObject(ctx, &s3.PutObjectInput{
			Bucket: &s.opt.Bucket, Key: s.key(name), Body: io.NewSectionReader(body, 0, body.Size()), ContentLength: aws.Int64(body.Size()),
			ChecksumCRC32C: d.crc32c, ContentMD5: d.md5, IfNoneMatch: ifNoneMatch,
			StorageClass: s.storageClass(name), ServerSideEncryption: types.ServerSideEncryption(s.opt.SSE), SSEKMSKeyId: optional(s.opt.SSEKey),
		})
	})
	if err == nil {
		version := aws.ToString(out.VersionId)
		s.versionIDs.Store(version != "" && version != "null")
		if s.storageClass(name) != "" {
			s.classWorks.Store(true)
		}
	}
	return err
}

// putParts uploads a large body. Parts of an upload that fails are removed, so far as the service can be reached.
func (s *S3) putParts(ctx context.Context, name string, body Body, ifNoneMatch *string, useMD5 bool) (err error) {
	s.uploading.Store(name, true)
	defer s.uploading.Delete(name)
	create := &s3.CreateMultipartUploadInput{
		Bucket: &s.opt.Bucket, Key: s.key(name),
		StorageClass: s.storageClass(name), ServerSideEncryption: types.ServerSideEncryption(s.opt.SSE), SSEKMSKeyId: optional(s.opt.SSEKey),
	}
	if !useMD5 {
		create.ChecksumAlgorithm = types.ChecksumAlgorithmCrc32c
	}
	up, err := call(ctx, s.conn, func(c *s3.Client) (*s3.CreateMultipartUploadOutput, error) {
		return c.CreateMultipartUpload(ctx, create)
	})
	if _, status := responseOf(err); status == http.StatusNotImplemented && !rejectsChecksumHeader(err) {
		return s.putWhole(ctx, name, body, ifNoneMatch, useMD5) // the service has no multipart uploads
	}
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			abort, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
			defer cancel()
			_ = s.abort(abort, s.key(name), up.UploadId) // else SweepUploads does
		}
	}()
	// S3 takes 10,000 parts. R2 requires all but the last to be of one size.
	part := max(s.opt.PartSize, (body.Size()+9999)/10000)
	var done []types.CompletedPart
	for at, n := int64(0), int32(1); at < body.Size(); at, n = at+part, n+1 {
		length := min(part, body.Size()-at)
		d, err := digestOf(body, at, length, useMD5)
		if err != nil {
			return err
		}
		out, err := call(ctx, s.conn, func(c *s3.Client) (*s3.UploadPartOutput, error) {
			return c.UploadPart(ctx, &s3.UploadPartInput{
				Bucket: &s.opt.Bucket, Key: s.key(name), UploadId: up.UploadId, PartNumber: aws.Int32(n), Body: io.NewSectionReader(body, at, length),
				ContentLength: aws.Int64(length), ChecksumCRC32C: d.crc32c, ContentMD5: d.md5,
			})
		})
		if err != nil {
			return err
		}
		done = append(done, types.CompletedPart{PartNumber: aws.Int32(n), ETag: out.ETag, ChecksumCRC32C: d.crc32c})
	}
	if s.conn.provider == ProviderGCS {
		ifNoneMatch = nil // it has no preconditions for multipart uploads; claims and roots are never this large
	}
	_, err = call(ctx, s.conn, func(c *s3.Client) (*s3.CompleteMultipartUploadOutput, error) {
		return c.CompleteMultipartUpload(ctx, &s3.CompleteMultipartUploadInput{
			Bucket: &s.opt.Bucket, Key: s.key(name), UploadId: up.UploadId, MultipartUpload: &types.CompletedMultipartUpload{Parts: done}, IfNoneMatch: ifNoneMatch,
		})
	})
	return err
}
