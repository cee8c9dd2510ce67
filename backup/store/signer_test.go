package store

import (
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
)

func TestMain(m *testing.M) {
	os.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	m.Run()
}

// TestSignatureV4 uses the SDK as the oracle: with AWS's names, the signer for Google's dialect must give the same result.
func TestSignatureV4(t *testing.T) {
	keys, at := aws.Credentials{AccessKeyID: "id", SecretAccessKey: "secret"}, time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	request := func() *http.Request {
		r, err := http.NewRequest(http.MethodPut, "http://127.0.0.1:9/bucket/a/b-1.c", nil)
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set("Content-MD5", "sum")
		r.Header.Set("X-Amz-Storage-Class", "NEARLINE")
		r.Header.Set("X-Amz-Content-Sha256", "UNSIGNED-PAYLOAD")
		return r
	}
	got, want := request(), request()
	v4Dialect{"AWS4", "x-amz-", "s3"}.sign(got, keys, "UNSIGNED-PAYLOAD", "auto", at)
	if err := v4.NewSigner().SignHTTP(t.Context(), keys, want, "UNSIGNED-PAYLOAD", "s3", "auto", at); err != nil {
		t.Fatal(err)
	}
	if got, want := got.Header.Get("Authorization"), want.Header.Get("Authorization"); got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

func TestProviderOfEndpoint(t *testing.T) {
	for endpoint, want := range map[string]string{
		"":                               "s3",
		"https://storage.googleapis.com": "gcs auto",
		"https://abc.eu.r2.cloudflarestorage.com": "r2 auto",
		"https://s3.us-west-004.backblazeb2.com":  "b2 us-west-004",
		"https://storage.googleapis.com.example":  "s3",
	} {
		p := providerAt(endpoint)
		if got := strings.TrimSpace(string(p) + " " + p.region(endpoint)); got != want {
			t.Errorf("%q: %q, want %q", endpoint, got, want)
		}
	}
}
