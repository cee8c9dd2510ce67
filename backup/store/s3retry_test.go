package store_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"everpage/backup/store"
	"everpage/deploy/test/s3test"
)

// TestS3Retries puts a proxy before a real server, which disturbs one request of each case.
func TestS3Retries(t *testing.T) {
	server := s3Server(t)
	endpoint, _ := url.Parse(server.Endpoint())
	direct := open(t, server.URL("test", "p"))
	proxy := httputil.NewSingleHostReverseProxy(endpoint)
	pass := func(r *http.Request) *httptest.ResponseRecorder {
		w := httptest.NewRecorder()
		proxy.ServeHTTP(w, r)
		return w
	}
	const small, large, multipart = 1000, 12 << 20, 12<<20 + 1
	content := make([]byte, multipart)
	rand.Read(content)

	type fault func(t *testing.T, w http.ResponseWriter, r *http.Request)
	stall := func(t *testing.T, _ http.ResponseWriter, _ *http.Request) { <-t.Context().Done() }
	stallResponse := func(t *testing.T, w http.ResponseWriter, r *http.Request) {
		resp := pass(r)
		maps.Copy(w.Header(), resp.Header())
		w.Write(resp.Body.Next(resp.Body.Len() / 2))
		w.(http.Flusher).Flush()
		stall(t, w, r)
	}
	conflict := func(_ *testing.T, w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		s3test.Refuse(w, http.StatusConflict, "ConditionalRequestConflict", "")
	}
	lose := func(*testing.T, http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }
	loseResponse := func(t *testing.T, w http.ResponseWriter, r *http.Request) { pass(r); lose(t, w, r) }
	var rivalWrites sync.RWMutex // a slow rival looks like a stall, and the retry must not overtake it
	rival := func(size int, then fault) fault {
		return func(t *testing.T, w http.ResponseWriter, r *http.Request) {
			rivalWrites.Lock()
			defer rivalWrites.Unlock()
			if err := direct.Put(t.Context(), t.Name(), store.Bytes(make([]byte, size))); err != nil {
				t.Error(err)
			}
			then(t, w, r)
		}
	}
	isCommit := func(r *http.Request) bool { return r.Header.Get("If-None-Match") != "" }
	isList := func(r *http.Request) bool { return r.URL.Query().Has("list-type") }
	isGet := func(r *http.Request) bool { return r.Method == http.MethodGet && !isList(r) }

	for _, c := range []struct {
		name  string
		size  int
		http2 bool
		match func(*http.Request) bool
		fault fault
		want  error
	}{
		{"stalled upload", large, false, isCommit, stall, nil},
		{"stalled HTTP2 connection", large, true, isCommit, stall, nil},
		{"stalled download", small, false, isGet, stallResponse, nil},
		{"stalled listing", small, false, isList, stallResponse, nil},
		{"stalled completion", multipart, false, isCommit, stallResponse, nil},
		{"conflict", small, false, isCommit, conflict, nil},
		{"conflict of parts", multipart, false, isCommit, conflict, nil},
		{"lost response", small, false, isCommit, loseResponse, nil},
		{"lost completion", multipart, false, isCommit, loseResponse, nil},
		{"rival and conflict", small, false, isCommit, rival(small, conflict), store.ErrExists},
		{"rival and lost request", small, false, isCommit, rival(small, lose), store.ErrExists},
		{"rival and lost completion", multipart, false, isCommit, rival(multipart, lose), store.ErrExists},
	} {
		t.Run(c.name, func(t *testing.T) {
			var disturbed atomic.Pointer[string] // the connection
			var client atomic.Pointer[store.S3]
			var reported atomic.Bool
			front := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if c.match(r) && (disturbed.CompareAndSwap(nil, &r.RemoteAddr) || c.http2 && *disturbed.Load() == r.RemoteAddr) {
					c.fault(t, w, r)
				} else {
					rivalWrites.RLock()
					defer rivalWrites.RUnlock()
					reported.CompareAndSwap(false, client.Load().Stalled() != nil)
					proxy.ServeHTTP(w, r)
				}
			}))
			front.EnableHTTP2 = c.http2
			front.StartTLS()
			t.Cleanup(front.Close)
			ca := filepath.Join(t.TempDir(), "ca.pem")
			if err := os.WriteFile(ca, pemOf(front), 0o600); err != nil {
				t.Fatal(err)
			}
			ctx, cancel := context.WithTimeout(t.Context(), 50*time.Second)
			defer cancel()
			s, err := store.OpenS3(ctx, store.S3Options{Bucket: "test", Prefix: "p/", Endpoint: front.URL, PathStyle: true, CA: ca,
				PartSize: large, Stall: 2 * time.Second, Attempts: 10, Backoff: time.Millisecond})
			if err != nil {
				t.Fatal(err)
			}
			client.Store(s)
			want := content[:c.size]
			if err := s.Put(ctx, t.Name(), store.Bytes(want)); !errors.Is(err, c.want) {
				t.Fatalf("put: got %v, want %v", err, c.want)
			} else if err != nil {
				want = make([]byte, c.size)
			}
			if got, err := store.ReadAll(ctx, s, t.Name(), 0, -1); err != nil || !bytes.Equal(got, want) {
				t.Errorf("get: %d bytes, %v", len(got), err)
			}
			listed := 0
			if err := s.List(ctx, t.Name(), func(store.Info) error { listed++; return nil }); err != nil || listed != 1 {
				t.Errorf("list: %d objects, %v", listed, err)
			}
			if stalls := c.size == large; stalls && !reported.Load() || s.Stalled() != nil {
				t.Errorf("stall reported during the retry: %t; afterwards: %v", reported.Load(), s.Stalled())
			}
			if disturbed.Load() == nil {
				t.Error("no request was disturbed")
			}
		})
	}
}
