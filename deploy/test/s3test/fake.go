package s3test

import (
	"bytes"
	"encoding/xml"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"time"

	"everpage/deploy/test/pgtest"
)

// Fake is one bucket in memory, on the loopback interface, for imitating services that cannot be run here. It checks
// no signatures and has no multipart uploads. It lists in reverse order, as a directory bucket may.
type Fake struct {
	server *httptest.Server

	mu      sync.Mutex
	objects map[string]fakeObject
	quirk   Quirk
	ahead   time.Duration // see ShiftClock
}

type fakeObject struct {
	body    []byte
	written time.Time
}

// Quirk sees each request first. It may change the request, or answer it and return true.
type Quirk func(w http.ResponseWriter, r *http.Request) (answered bool)

// NewFake starts a bucket that ends with the test.
func NewFake(tb pgtest.TB, q Quirk) *Fake {
	f := &Fake{objects: map[string]fakeObject{}, quirk: q}
	f.server = httptest.NewServer(http.HandlerFunc(f.serve))
	tb.Cleanup(f.server.Close)
	return f
}

// SetQuirk changes the bucket's behaviour; nil: it has no quirk.
func (f *Fake) SetQuirk(q Quirk) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.quirk = q
}

// URL names a place in the bucket as everpage's --store does. Any name of a bucket will do.
func (f *Fake) URL(bucket, prefix string) string {
	return fmt.Sprintf("s3://%s/%s?endpoint=%s", bucket, prefix, f.server.URL)
}

// Env is an environment with keys, in which the SDK looks for none elsewhere.
func (f *Fake) Env() []string { return new(Server).Env() }

// Keys lists the objects.
func (f *Fake) Keys() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Sorted(maps.Keys(f.objects))
}

// Refuse answers with an error of S3. It returns true, for a Quirk.
func Refuse(w http.ResponseWriter, status int, code, message string) bool {
	w.WriteHeader(status)
	fmt.Fprintf(w, "<Error><Code>%s</Code><Message>%s</Message></Error>", code, message)
	return true
}

// RejectsConditions is the Quirk of Backblaze B2.
func RejectsConditions(w http.ResponseWriter, r *http.Request) bool {
	return r.Header.Get("If-None-Match") != "" && Refuse(w, http.StatusNotImplemented, "NotImplemented", "unsupported header")
}

// IgnoresConditions is the Quirk of old versions of MinIO.
func IgnoresConditions(_ http.ResponseWriter, r *http.Request) bool {
	r.Header.Del("If-None-Match")
	return false
}

// HasArchiveRule is the Quirk of a bucket that reports a lifecycle rule to cold storage.
func HasArchiveRule(w http.ResponseWriter, r *http.Request) bool {
	if !r.URL.Query().Has("lifecycle") {
		return false
	}
	fmt.Fprint(w, "<LifecycleConfiguration><Rule><ID>cold</ID><Status>Enabled</Status>"+
		"<Transition><Days>30</Days><StorageClass>DEEP_ARCHIVE</StorageClass></Transition></Rule></LifecycleConfiguration>")
	return true
}

func (f *Fake) serve(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	f.mu.Lock()
	quirk := f.quirk
	f.mu.Unlock()
	if err != nil || (quirk != nil && quirk(w, r)) {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	_, key, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/"), "/")
	o, exists := f.objects[key]
	switch {
	case key == "" && r.URL.Query().Has("list-type"):
		f.list(w, r.URL.Query().Get("prefix"))
	case key == "" || r.Method == http.MethodPost:
		Refuse(w, http.StatusNotImplemented, "NotImplemented", "")
	case r.Method == http.MethodPut && exists && r.Header.Get("If-None-Match") == "*":
		Refuse(w, http.StatusPreconditionFailed, "PreconditionFailed", "")
	case r.Method == http.MethodPut:
		f.objects[key] = fakeObject{body, time.Now().Add(f.ahead)}
	case r.Method == http.MethodDelete:
		delete(f.objects, key)
		w.WriteHeader(http.StatusNoContent)
	case !exists:
		Refuse(w, http.StatusNotFound, "NoSuchKey", "")
	default:
		http.ServeContent(w, r, "", o.written, bytes.NewReader(o.body))
	}
}

func (f *Fake) list(w io.Writer, prefix string) {
	type content struct {
		Key          string
		Size         int
		LastModified time.Time
	}
	var result struct {
		XMLName  xml.Name `xml:"ListBucketResult"`
		Contents []content
	}
	for _, key := range slices.Backward(slices.Sorted(maps.Keys(f.objects))) {
		if o := f.objects[key]; strings.HasPrefix(key, prefix) {
			result.Contents = append(result.Contents, content{key, len(o.body), o.written.UTC()})
		}
	}
	_ = xml.NewEncoder(w).Encode(result) // the client has gone
}
