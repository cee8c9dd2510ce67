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

	"github.com/aws/smithy-go"
)

// requestWithoutKeys returns the error of a request when the only credentials have another tool's names.
func requestWithoutKeys(t *testing.T) error {
	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "AWS_") {
			t.Setenv(name, "")
		}
	}
	file := filepath.Join(t.TempDir(), "credentials")
	if err := os.WriteFile(file, []byte("[default]\naccess_key = a\nsecret_key = b\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", file)
	t.Setenv("AWS_CONFIG_FILE", file)
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	server := httptest.NewServer(http.NotFoundHandler())
	defer server.Close()
	s, err := Open(t.Context(), "s3://b?endpoint="+server.URL)
	if err != nil {
		t.Fatal(err)
	}
	_, err = s.Stat(t.Context(), "x")
	return err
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
	} {
		if !errors.Is(c.err, c.kind) || !strings.Contains(c.err.Error(), c.want) || strings.Contains(c.err.Error(), "unreachable") {
			t.Errorf("got %v, want %q of the kind %q", c.err, c.want, c.kind)
		}
	}
}
