package store

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/aws/smithy-go"
)

// openWithOnly opens a bucket that accepts all requests. A file is the only source of credentials.
func openWithOnly(t *testing.T, file string) Store {
	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "AWS_") {
			t.Setenv(name, "")
		}
	}
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", file)
	t.Setenv("AWS_CONFIG_FILE", file)
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	t.Cleanup(server.Close)
	s, err := OpenS3(t.Context(), S3Options{Bucket: "b", Endpoint: server.URL, PathStyle: true, Backoff: time.Millisecond})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// requestWithoutKeys returns the error of a request when the only credentials have another tool's names.
func requestWithoutKeys(t *testing.T) error {
	file := filepath.Join(t.TempDir(), "credentials")
	if err := os.WriteFile(file, []byte("[default]\naccess_key = a\nsecret_key = b\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	_, err := openWithOnly(t, file).Stat(t.Context(), "x")
	return err
}

// requestAfterKeysExpired returns the error of a request when the issuer of temporary keys has gone away.
func requestAfterKeysExpired(t *testing.T) error {
	dir := t.TempDir()
	keys, config := filepath.Join(dir, "keys"), filepath.Join(dir, "config")
	const expired = `{"Version": 1, "AccessKeyId": "a", "SecretAccessKey": "b", "Expiration": "2020-01-01T00:00:00Z"}`
	for path, content := range map[string]string{keys: expired, config: "[default]\ncredential_process = cat " + keys + " 2>/dev/null\n"} {
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	s := openWithOnly(t, config)
	if err := s.Delete(t.Context(), "x"); err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(keys); err != nil {
		t.Fatal(err)
	}
	return s.Delete(t.Context(), "x")
}

func TestErrorsNameTheirCause(t *testing.T) {
	link := func(errno syscall.Errno) error { return fileError("put", "x", &os.LinkError{Op: "link", Err: errno}) }
	untrusted := &tls.CertificateVerificationError{Err: x509.UnknownAuthorityError{}}
	for _, c := range []struct {
		err, kind error
		want      string
	}{
		{link(syscall.EOPNOTSUPP), ErrUnsupported, "no hard links"},
		{link(syscall.ENOSYS), ErrUnsupported, "no hard links"},
		{link(syscall.EPERM), ErrUnsupported, "no hard links"},
		{link(syscall.EACCES), ErrAuth, "denies access"},
		{link(syscall.EROFS), ErrUnavailable, "ReadWritePaths"},
		{link(syscall.ENOSPC), ErrUnavailable, "is full"},
		{s3Error("get", "x", &smithy.GenericAPIError{Code: "NoSuchBucket"}), ErrUnavailable, "the bucket does not exist"},
		{s3Error("get", "x", untrusted), ErrUnavailable, "ca=FILE"},
		{requestWithoutKeys(t), ErrAuth, "aws_access_key_id"},
		{requestAfterKeysExpired(t), ErrUnavailable, "could not be renewed"},
	} {
		if !errors.Is(c.err, c.kind) || !strings.Contains(c.err.Error(), c.want) || strings.Contains(c.err.Error(), "unreachable") {
			t.Errorf("got %v, want %q of the kind %q", c.err, c.want, c.kind)
		}
	}
}
