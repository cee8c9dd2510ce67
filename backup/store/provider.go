package store

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"github.com/aws/aws-sdk-go-v2/service/s3"
)

// Provider is a dialect of the S3 API.
type Provider string

// The providers that need their own treatment. MinIO and other compatible services are ProviderS3.
const (
	ProviderS3  Provider = "s3"
	ProviderGCS Provider = "gcs"
	ProviderR2  Provider = "r2"
	ProviderB2  Provider = "b2"
)

var providers = []Provider{ProviderS3, ProviderGCS, ProviderR2, ProviderB2}

// providerAt recognises a provider by its endpoint's domain.
func providerAt(endpoint string) Provider {
	u, err := url.Parse(endpoint)
	if err != nil {
		return ProviderS3
	}
	switch host := strings.TrimSuffix(strings.ToLower(u.Hostname()), "."); {
	case strings.HasSuffix(host, ".googleapis.com"):
		return ProviderGCS
	case strings.HasSuffix(host, ".r2.cloudflarestorage.com"):
		return ProviderR2
	case strings.HasSuffix(host, ".backblazeb2.com"):
		return ProviderB2
	}
	return ProviderS3
}

// region is the region that a provider's endpoint implies, or "". It overrides the environment, which may be set up
// for AWS.
func (p Provider) region(endpoint string) string {
	switch p {
	case ProviderGCS, ProviderR2:
		return "auto"
	case ProviderB2:
		if _, rest, ok := strings.Cut(endpoint, "://s3."); ok && strings.Contains(rest, ".backblazeb2.com") {
			region, _, _ := strings.Cut(rest, ".")
			return region
		}
	}
	return ""
}

// signer adapts the SDK's request signatures to services other than AWS.
type signer struct {
	s3.HTTPSignerV4
	provider Provider
}

// SignHTTP leaves Accept-Encoding unsigned, because Google's front end and some proxies rewrite it.
func (s signer) SignHTTP(ctx context.Context, keys aws.Credentials, r *http.Request, payloadHash, service, region string, at time.Time, opts ...func(*v4.SignerOptions)) error {
	if encoding := r.Header.Get("Accept-Encoding"); encoding != "" {
		r.Header.Del("Accept-Encoding")
		defer r.Header.Set("Accept-Encoding", encoding)
	}
	if s.provider != ProviderGCS || r.Method != http.MethodPut || r.Header.Get("If-None-Match") == "" {
		return s.HTTPSignerV4.SignHTTP(ctx, keys, r, payloadHash, service, region, at, opts...)
	}
	// Google Cloud Storage ignores If-None-Match on writes. Its own precondition cannot be combined with x-amz-
	// headers, so the whole request is translated.
	r.Header.Del("If-None-Match")
	r.Header.Set("X-Goog-If-Generation-Match", "0")
	for name, values := range r.Header.Clone() {
		if rest, ok := strings.CutPrefix(strings.ToLower(name), "x-amz-"); ok {
			delete(r.Header, name)
			r.Header[http.CanonicalHeaderKey("x-goog-"+rest)] = values
		}
	}
	googleV4.sign(r, keys, payloadHash, region, at)
	return nil
}

// v4Dialect has the names in which the variants of Signature Version 4 differ.
type v4Dialect struct{ algorithm, headerPrefix, service string }

var googleV4 = v4Dialect{"GOOG4", "x-goog-", "storage"}

// sign signs a request that needs no query parameters.
func (d v4Dialect) sign(r *http.Request, keys aws.Credentials, payloadHash, region string, at time.Time) {
	stamp := at.UTC().Format("20060102T150405Z")
	r.URL.RawQuery = "" // the SDK adds the name of the operation
	r.Header.Set(d.headerPrefix+"date", stamp)
	r.Header.Set(d.headerPrefix+"content-sha256", payloadHash)
	signed := map[string]string{"host": r.URL.Host}
	if r.Host != "" {
		signed["host"] = r.Host
	}
	for name, values := range r.Header {
		if name = strings.ToLower(name); strings.HasPrefix(name, d.headerPrefix) || name == "content-md5" {
			signed[name] = strings.Join(values, ",")
		}
	}
	names := slices.Sorted(maps.Keys(signed))
	canonical := r.Method + "\n" + r.URL.EscapedPath() + "\n\n"
	for _, name := range names {
		canonical += name + ":" + signed[name] + "\n"
	}
	list := strings.Join(names, ";")
	canonical += "\n" + list + "\n" + payloadHash

	scope := []string{stamp[:8], region, d.service, strings.ToLower(d.algorithm) + "_request"}
	algorithm, credential := d.algorithm+"-HMAC-SHA256", strings.Join(scope, "/")
	text := fmt.Sprintf("%s\n%s\n%s\n%x", algorithm, stamp, credential, sha256.Sum256([]byte(canonical)))
	signature := []byte(d.algorithm + keys.SecretAccessKey)
	for _, part := range append(scope, text) { // the scope derives the key, which then signs the text
		mac := hmac.New(sha256.New, signature)
		mac.Write([]byte(part))
		signature = mac.Sum(nil)
	}
	r.Header.Set("Authorization", fmt.Sprintf("%s Credential=%s/%s, SignedHeaders=%s, Signature=%x", algorithm, keys.AccessKeyID, credential, list, signature))
}
