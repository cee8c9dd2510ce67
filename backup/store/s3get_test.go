package store_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"everpage/backup/store"
	"everpage/deploy/test/s3test"
	"everpage/deploy/test/storetest"
)

// openServed returns a bucket that lists nothing. serve answers its other requests, which are numbered from 1.
func openServed(t *testing.T, serve func(w http.ResponseWriter, r *http.Request, number int64)) store.Store {
	t.Setenv("AWS_ACCESS_KEY_ID", "a")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "b")
	var requests atomic.Int64
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Has("list-type") {
			fmt.Fprint(w, "<ListBucketResult/>")
			return
		}
		serve(w, r, requests.Add(1))
	}))
	t.Cleanup(server.Close)
	return openS3(t, store.S3Options{Bucket: "b", Endpoint: server.URL, PathStyle: true, Backoff: time.Millisecond})
}

// serveCut answers with the requested part of an object, but ends the connection after limit bytes.
func serveCut(w http.ResponseWriter, r *http.Request, object []byte, limit int) {
	whole := httptest.NewRecorder()
	http.ServeContent(whole, r, "", time.Time{}, bytes.NewReader(object))
	maps.Copy(w.Header(), whole.Header())
	w.Header().Set("ETag", fmt.Sprintf(`"%d"`, len(object)))
	w.WriteHeader(whole.Code)
	w.Write(whole.Body.Next(limit))
}

// stored returns the bytes that a store has of the object x.
func stored(t *testing.T, keys store.Keys, content []byte) []byte {
	m := storetest.NewMemory()
	if err := store.Encrypt(m, keys).Put(t.Context(), "x", store.Bytes(content)); err != nil {
		t.Fatal(err)
	}
	object, err := store.ReadAll(t.Context(), m, "x", 0, -1)
	if err != nil {
		t.Fatal(err)
	}
	return object
}

func TestCutDownloadsResume(t *testing.T) {
	content := make([]byte, 150_000)
	rand.Read(content)
	for _, keys := range []store.Keys{{}, keyFile(t, line("a", 1))} {
		object := stored(t, keys, content)
		s := store.Encrypt(openServed(t, func(w http.ResponseWriter, r *http.Request, number int64) {
			serveCut(w, r, object, []int{0, 5, 20_000}[number%3])
		}), keys)
		for _, part := range []struct{ offset, length, end int64 }{{0, -1, 150_000}, {70_000, -1, 150_000}, {10, 100_000, 100_010}} {
			got, err := store.ReadAll(t.Context(), s, "x", part.offset, part.length)
			if err != nil || !bytes.Equal(got, content[part.offset:part.end]) {
				t.Errorf("%+v, encrypted %t: %d bytes, %v", part, keys.Encrypts(), len(got), err)
			}
		}
		if _, err := store.ReadAll(t.Context(), s, "x", 100_000, 50_001); !errors.Is(err, store.ErrTruncated) {
			t.Errorf("beyond the end, encrypted %t: %v", keys.Encrypts(), err)
		}
	}
}

func TestFailedResumptionIsNeitherDamageNorTheEnd(t *testing.T) {
	for _, keys := range []store.Keys{{}, keyFile(t, line("a", 1))} {
		object := stored(t, keys, make([]byte, 1000))
		for name, then := range map[string]http.HandlerFunc{
			"no data":     func(w http.ResponseWriter, r *http.Request) { serveCut(w, r, object, 0) },
			"no response": func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) },
			"replaced":    func(w http.ResponseWriter, r *http.Request) { serveCut(w, r, make([]byte, 2000), 2000) },
			"failing":     func(w http.ResponseWriter, _ *http.Request) { s3test.Refuse(w, 500, "InternalError", "") },
		} {
			for _, cutAt := range []int{5, 500} { // in the header of encryption, and in a frame
				s := openServed(t, func(w http.ResponseWriter, r *http.Request, number int64) {
					if number > 1 {
						then(w, r)
						return
					}
					serveCut(w, r, object, cutAt)
				})
				_, err := store.ReadAll(t.Context(), store.Encrypt(s, keys), "x", 0, -1)
				ends := errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, store.ErrTruncated)
				if !errors.Is(err, store.ErrUnavailable) || store.IsDamage(err) || ends {
					t.Errorf("%s after %d bytes, encrypted %t: %v", name, cutAt, keys.Encrypts(), err)
				}
			}
		}
	}
}

func TestWholeObjectAnswersOnlyARangeFromItsStart(t *testing.T) {
	s := openServed(t, func(w http.ResponseWriter, _ *http.Request, _ int64) { fmt.Fprint(w, "whole") })
	for length, want := range map[int64]string{5: "whole", 2: "wh"} {
		if got, err := store.ReadAll(t.Context(), s, "x", 0, length); err != nil || string(got) != want {
			t.Errorf("%d bytes: got %q, %v", length, got, err)
		}
	}
	if got, err := store.ReadAll(t.Context(), s, "x", 0, 6); !errors.Is(err, store.ErrTruncated) {
		t.Errorf("beyond the end: got %q, %v", got, err)
	}
	if got, err := store.ReadAll(t.Context(), s, "x", 1, 4); err == nil {
		t.Errorf("from the second byte: got %q", got)
	}
}

func TestDeadlineDuringRetriesNamesTheCause(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	s := openServed(t, func(w http.ResponseWriter, r *http.Request, number int64) {
		if number > 1 {
			<-r.Context().Done()
		}
		s3test.Refuse(w, http.StatusServiceUnavailable, "SlowDown", "")
	})
	_, err := store.ReadAll(ctx, s, "x", 0, -1)
	if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "SlowDown") {
		t.Errorf("got %v", err)
	}
}
