package store_test

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"everpage/backup/store"
	"everpage/deploy/test/s3test"
)

func openFake(t *testing.T, q s3test.Quirk, options string) (*s3test.Fake, store.Store) {
	t.Helper()
	t.Setenv("AWS_ACCESS_KEY_ID", "a")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "b")
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	f := s3test.NewFake(t, q)
	return f, open(t, f.URL("bucket", "p")+options)
}

func refuses(method string, status int, code string) s3test.Quirk {
	return func(w http.ResponseWriter, r *http.Request) bool {
		return r.Method == method && strings.Contains(r.URL.Path, "/p/") && s3test.Refuse(w, status, code, "")
	}
}

// google behaves as Google Cloud Storage is documented and reported to.
func google(w http.ResponseWriter, r *http.Request) bool {
	auth, names := r.Header.Get("Authorization"), strings.ToLower(fmt.Sprint(r.Header))
	switch {
	case strings.Contains(auth, "accept-encoding"):
		return s3test.Refuse(w, http.StatusForbidden, "SignatureDoesNotMatch", "")
	case strings.Contains(names, "x-goog-") && (strings.Contains(names, "x-amz-") || !strings.Contains(auth, "/storage/goog4_request")):
		return s3test.Refuse(w, http.StatusBadRequest, "ExcessHeaderValues", "")
	case r.Method == http.MethodPut && r.Header.Get("Content-MD5") == "":
		return s3test.Refuse(w, http.StatusBadRequest, "InvalidArgument", "")
	}
	if r.Header.Del("If-None-Match"); r.Header.Get("X-Goog-If-Generation-Match") == "0" {
		r.Header.Set("If-None-Match", "*")
	}
	return false
}

func TestExamine(t *testing.T) {
	for _, c := range []struct {
		name    string
		quirk   s3test.Quirk
		options string
		want    string // in the only problem; "": there is none
	}{
		{"plain", nil, "", ""},
		{"google", google, "&provider=gcs&storage-class=NEARLINE", ""},
		{"another region", func(w http.ResponseWriter, r *http.Request) bool {
			w.Header().Set("X-Amz-Bucket-Region", "eu-north-1")
			return !strings.Contains(r.Header.Get("Authorization"), "/eu-north-1/") && s3test.Refuse(w, http.StatusMovedPermanently, "PermanentRedirect", "")
		}, "", ""},
		{"no CRC-32C", func(w http.ResponseWriter, r *http.Request) bool {
			return r.Method == http.MethodPut && r.Header.Get("Content-MD5") == "" && s3test.Refuse(w, http.StatusBadRequest, "InvalidArgument", "Unsupported header 'x-amz-checksum-crc32c'")
		}, "", ""},
		{"rejects conditions", s3test.RejectsConditions, "", "rejects conditional writes (If-None-Match)"},
		{"ignores conditions", s3test.IgnoresConditions, "", "ignores conditional writes (If-None-Match)"},
		{"accepted rejection", s3test.RejectsConditions, "&conditional-writes=false", ""},
		{"accepted ignorance", s3test.IgnoresConditions, "&conditional-writes=false", ""},
		{"ignores range requests", func(_ http.ResponseWriter, r *http.Request) bool { r.Header.Del("Range"); return false }, "", "(Range)"},
		{"late listings", func(_ http.ResponseWriter, r *http.Request) bool {
			r.URL.RawQuery = strings.Replace(r.URL.RawQuery, "prefix=", "prefix=none", 1)
			return false
		}, "", "listings"},
		{"read-only", refuses(http.MethodPut, http.StatusForbidden, "AccessDenied"), "", "denies permission to write"},
		{"no deletes", refuses(http.MethodDelete, http.StatusForbidden, "AccessDenied"), "", "denies permission to delete"},
		{"bad option", refuses(http.MethodPut, http.StatusBadRequest, "InvalidStorageClass"), "", "InvalidStorageClass"},
		{"archives at once", refuses(http.MethodGet, http.StatusForbidden, "InvalidObjectState"), "", "archive storage class"},
		{"archive class", func(w http.ResponseWriter, r *http.Request) bool {
			return r.Header.Get("X-Amz-Storage-Class") != "" && s3test.Refuse(w, http.StatusBadRequest, "MustNotBeUsed", "")
		}, "&storage-class=GLACIER", "storage-class=GLACIER"},
	} {
		t.Run(c.name, func(t *testing.T) {
			f, s := openFake(t, c.quirk, c.options)
			lacks, err := store.Examine(t.Context(), s, "probe/")
			if err != nil || len(lacks) != min(len(c.want), 1) || !strings.Contains(fmt.Sprint(lacks), c.want) {
				t.Fatalf("%v, %v; want %q", lacks, err, c.want)
			}
			if keys := f.Keys(); len(keys) > 0 && c.name != "no deletes" {
				t.Errorf("left behind: %q", keys)
			}
			if c.want != "" && !strings.Contains(c.want, "If-None-Match") {
				return
			}
			// Such a store may be in use, so it must go on working.
			if err := s.Put(t.Context(), "a", store.Bytes([]byte("first"))); err != nil {
				t.Fatal(err)
			}
			if err := s.Put(t.Context(), "a", store.Bytes([]byte("second"))); !errors.Is(err, store.ErrExists) {
				t.Errorf("a second put: %v", err)
			}
		})
	}
	t.Run("wrong keys are no lack", func(t *testing.T) {
		_, s := openFake(t, func(w http.ResponseWriter, _ *http.Request) bool {
			return s3test.Refuse(w, http.StatusForbidden, "InvalidAccessKeyId", "")
		}, "")
		if lacks, err := store.Examine(t.Context(), s, "probe/"); !errors.Is(err, store.ErrAuth) || lacks != nil {
			t.Errorf("%v, %v", lacks, err)
		}
	})
	t.Run("directory", func(t *testing.T) {
		if lacks, err := store.Examine(t.Context(), open(t, "file://"+t.TempDir()+"/new"), "probe/"); err != nil || lacks != nil {
			t.Errorf("%v, %v", lacks, err)
		}
	})
}

func TestRejectedConditionIsRemembered(t *testing.T) {
	for options, want := range map[string]int64{"": 1, "&conditional-writes=false": 0} {
		var conditions atomic.Int64
		_, s := openFake(t, func(w http.ResponseWriter, r *http.Request) bool {
			conditions.Add(int64(len(r.Header.Values("If-None-Match"))))
			return s3test.RejectsConditions(w, r)
		}, options)
		for _, name := range []string{"a", "b", "c"} {
			if err := s.Put(t.Context(), name, store.Bytes(nil)); err != nil {
				t.Fatal(err)
			}
		}
		if got := conditions.Load(); got != want {
			t.Errorf("%q: %d conditional writes, want %d", options, got, want)
		}
	}
}

func TestDirectoryBucket(t *testing.T) {
	f, _ := openFake(t, func(w http.ResponseWriter, r *http.Request) bool {
		q := r.URL.Query()
		return q.Has("prefix") && !strings.HasSuffix(q.Get("prefix"), "/") && s3test.Refuse(w, http.StatusBadRequest, "InvalidRequest", "")
	}, "")
	t.Setenv("AWS_S3_DISABLE_EXPRESS_SESSION_AUTH", "true")
	s := open(t, f.URL("b--usw2-az1--x-s3", "p"))
	for _, name := range []string{"d/a2", "d/b", "d/a1", "d/a3"} {
		if err := s.Put(t.Context(), name, store.Bytes(nil)); err != nil {
			t.Fatal(err)
		}
	}
	var got []string
	if err := s.List(t.Context(), "d/a", func(i store.Info) error { got = append(got, i.Name); return nil }); err != nil || !slices.Equal(got, []string{"d/a1", "d/a2", "d/a3"}) {
		t.Errorf("%q, %v", got, err)
	}
}

func TestWithoutMultipartUploads(t *testing.T) {
	_, s := openFake(t, nil, "")
	const size = 32<<20 + 1
	if err := s.Put(t.Context(), "large", store.Bytes(make([]byte, size))); err != nil {
		t.Fatal(err)
	}
	if i, err := s.Stat(t.Context(), "large"); err != nil || i.Size != size {
		t.Errorf("%+v, %v", i, err)
	}
}

func TestArchivedObjectIsNotRetried(t *testing.T) {
	_, s := openFake(t, refuses(http.MethodGet, http.StatusForbidden, "InvalidObjectState"), "")
	patient := &store.Retrying{Store: s, For: time.Second, Told: func(err error, _ time.Duration) { t.Errorf("retried: %v", err) }}
	// It stays temporary, so that a recovery does not pass over the newest root for an older one.
	if _, err := store.ReadAll(t.Context(), patient, "a", 0, -1); !errors.Is(err, store.ErrArchived) || !store.Temporary(err) {
		t.Error(err)
	}
}

func TestRotatedKeys(t *testing.T) {
	var valid atomic.Value
	f := s3test.NewFake(t, func(w http.ResponseWriter, r *http.Request) bool {
		return !strings.Contains(r.Header.Get("Authorization"), fmt.Sprintf("Credential=%s/", valid.Load())) && s3test.Refuse(w, http.StatusForbidden, "InvalidAccessKeyId", "")
	})
	file := filepath.Join(t.TempDir(), "credentials")
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", file)
	rotate := func(id string) {
		valid.Store(id)
		if err := os.WriteFile(file, []byte("[backup]\naws_access_key_id = "+id+"\naws_secret_access_key = s\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	rotate("first")
	s := open(t, f.URL("bucket", "p")+"&profile=backup")
	for _, id := range []string{"first", "second"} {
		rotate(id)
		if err := s.Put(t.Context(), id, store.Bytes([]byte(id))); err != nil {
			t.Errorf("with the %s key: %v", id, err)
		}
	}
	valid.Store("unknown here")
	if _, err := s.Stat(t.Context(), "first"); !errors.Is(err, store.ErrAuth) {
		t.Errorf("with a revoked key: %v", err)
	}
}

func TestRequestWaitsForTheIssuerOfKeys_Slow(t *testing.T) {
	f := s3test.NewFake(t, func(http.ResponseWriter, *http.Request) bool { return false })
	dir := t.TempDir()
	// Its keys have always expired, and it fails once for each line of a file.
	issuer := fmt.Sprintf(`#!/bin/sh
[ -s %[1]s/failures ] && sed -i 1d %[1]s/failures && exit 1
echo '{"Version": 1, "AccessKeyId": "a", "SecretAccessKey": "s", "Expiration": "2001-01-01T00:00:00Z"}'
`, dir)
	write := func(name, content string) {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	write("issuer", issuer)
	write("config", "[profile backup]\ncredential_process = "+filepath.Join(dir, "issuer")+"\n")
	t.Setenv("AWS_CONFIG_FILE", filepath.Join(dir, "config"))
	s := open(t, f.URL("bucket", "p")+"&profile=backup")
	if err := s.Put(t.Context(), "object", store.Bytes([]byte("content"))); err != nil {
		t.Fatal(err)
	}
	write("failures", strings.Repeat("\n", 8)) // more than a request has attempts
	if _, err := s.Stat(t.Context(), "object"); err != nil {
		t.Error(err)
	}
}

func TestReviewBucket(t *testing.T) {
	const glacier, noncurrent = "<Transition><Days>30</Days><StorageClass>GLACIER</StorageClass></Transition>", "<NoncurrentVersionExpiration><NoncurrentDays>7</NoncurrentDays></NoncurrentVersionExpiration>"
	for _, c := range []struct{ versioning, prefix, action, want string }{
		{"", "", glacier, "moves objects to GLACIER"},
		{"", "p/layers/1/", "<Expiration><Days>90</Days></Expiration>", "deletes objects by age"},
		{"", "other/", glacier, ""},
		{"", "", strings.Replace(glacier, "GLACIER", "GLACIER_IR", 1), ""},
		{"Enabled", "other/", noncurrent, "garbage collection frees no space"},
		{"Enabled", "p", noncurrent, "ExpiredObjectDeleteMarker"},
		{"Enabled", "p", noncurrent + "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>", ""},
	} {
		_, s := openFake(t, func(w http.ResponseWriter, r *http.Request) bool {
			switch q := r.URL.Query(); {
			case q.Has("lifecycle"):
				fmt.Fprintf(w, "<LifecycleConfiguration><Rule><ID>r</ID><Status>Enabled</Status><Filter><Prefix>%s</Prefix></Filter>%s</Rule></LifecycleConfiguration>", c.prefix, c.action)
			case q.Has("versioning"):
				fmt.Fprintf(w, "<VersioningConfiguration><Status>%s</Status></VersioningConfiguration>", c.versioning)
			default:
				return false
			}
			return true
		}, "")
		got := s.(*store.S3).ReviewBucket(t.Context(), []string{"layers/"})
		if len(got) != min(len(c.want), 1) || !strings.Contains(fmt.Sprint(got), c.want) {
			t.Errorf("%+v: %v", c, got)
		}
	}
}

const layerName = "layers/1/00000001-0123456789abcdef0123456789abcdef-0123456789ab"

func TestSweepUploads(t *testing.T) {
	server := s3Server(t)
	cfg, err := config.LoadDefaultConfig(t.Context(), config.WithRegion("us-east-1"), config.WithBaseEndpoint(server.Endpoint()))
	if err != nil {
		t.Fatal(err)
	}
	killed := s3.NewFromConfig(cfg, func(o *s3.Options) { o.UsePathStyle = true })
	foreign := []string{"p/layers/1/base.tar", "p/other/" + layerName}
	for _, key := range append(foreign, "p/"+layerName) {
		if _, err := killed.CreateMultipartUpload(t.Context(), &s3.CreateMultipartUploadInput{Bucket: aws.String("test"), Key: &key}); err != nil {
			t.Fatal(err)
		}
	}
	s := open(t, server.URL("test", "p")).(store.Sweeper)
	if oldest, err := s.SweepUploads(t.Context(), "layers/", time.Now().Add(-time.Hour)); err != nil || oldest.IsZero() {
		t.Errorf("a recent upload: %v, %v", oldest, err)
	}
	if oldest, err := s.SweepUploads(t.Context(), "layers/", time.Now().Add(time.Hour)); err != nil || !oldest.IsZero() {
		t.Errorf("an abandoned upload: %v, %v", oldest, err)
	}
	left, err := killed.ListMultipartUploads(t.Context(), &s3.ListMultipartUploadsInput{Bucket: aws.String("test")})
	if err != nil {
		t.Fatal(err)
	}
	var keys []string
	for _, u := range left.Uploads {
		keys = append(keys, *u.Key)
	}
	slices.Sort(keys)
	if !slices.Equal(keys, foreign) {
		t.Errorf("the uploads %q are left, want %q", keys, foreign)
	}
}

func TestSweepWithoutListingParts(t *testing.T) {
	began := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	_, s := openFake(t, func(w http.ResponseWriter, r *http.Request) bool {
		if r.URL.Query().Has("uploads") {
			fmt.Fprintf(w, "<ListMultipartUploadsResult><Upload><Key>p/%s</Key><UploadId>1</UploadId><Initiated>%s</Initiated></Upload></ListMultipartUploadsResult>",
				layerName, began.Format(time.RFC3339))
			return true
		}
		return s3test.Refuse(w, http.StatusForbidden, "AccessDenied", "")
	}, "")
	bucket := s.(*store.S3)
	for age, holdsBack := range map[time.Duration]bool{time.Hour: true, 25 * time.Hour: false} {
		if oldest, _ := bucket.SweepUploads(t.Context(), "layers/", began.Add(age)); oldest.IsZero() == holdsBack {
			t.Errorf("after %s the oldest upload began at %v", age, oldest)
		}
	}
	if got := fmt.Sprint(bucket.ReviewBucket(t.Context(), []string{"layers/"})); !strings.Contains(got, "s3:ListMultipartUploadParts") {
		t.Error(got)
	}
}

func TestURLErrorsOmitKeys(t *testing.T) {
	for _, url := range []string{
		"s3://id:hunter2@b/p", "s3://id:a/hunter2@b/p", "s3://id:1/hunter2@b/p", "s3://b/p?secret-key=hunter2", "s3://b/p?endpoint=https://id:hunter2@h",
		"https://id:hunter2@h/b", "s3://b/p?x=hunter2%zz", "gs://b?key=hunter2",
	} {
		if _, err := store.Open(t.Context(), url); err == nil || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%s: %v", url, err)
		}
	}
}

func TestOnlyBulkyObjectsGetTheStorageClass(t *testing.T) {
	var classed atomic.Bool
	_, s := openFake(t, func(_ http.ResponseWriter, r *http.Request) bool {
		if r.Header.Get("X-Amz-Storage-Class") != "" {
			classed.Store(true)
		}
		return false
	}, "&storage-class=STANDARD_IA")
	for _, want := range []bool{true, false} { // a node's first examination finds a wrong class
		if _, err := store.Examine(t.Context(), s, "probe/"); err != nil || classed.Swap(false) != want {
			t.Errorf("an examination: %v; want a class: %v", err, want)
		}
	}
	const segment = "wal/1/00000001/000000010000000000000001"
	for name, want := range map[string]bool{
		layerName: true, segment: true, "sources/a.1/" + layerName: true, "sources/a.1/" + segment: true,
		segment + ".00000000-00000100-0123abcd": false, "owner/heartbeat-1": false, "mark/M": false, "probe/p": false, "root/1-1": false,
	} {
		if err := s.Put(t.Context(), name, store.Bytes(nil)); err != nil || classed.Swap(false) != want {
			t.Errorf("%s: %v; want a class: %v", name, err, want)
		}
	}
}
