package storecopy

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"everpage/backup/store"
	"everpage/deploy/test/s3test"
	"everpage/deploy/test/storetest"
)

func (s *scene) openBucket(bucket *s3test.Fake) store.Store {
	for _, variable := range bucket.Env() {
		name, value, _ := strings.Cut(variable, "=")
		s.Setenv(name, value)
	}
	objects, err := store.Open(s.Context(), bucket.URL("b", "p"))
	s.must(err)
	return objects
}

func hasEndedLocks(w http.ResponseWriter, r *http.Request) bool {
	switch q := r.URL.Query(); {
	case q.Has("object-lock"):
		fmt.Fprint(w, "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled></ObjectLockConfiguration>")
	case q.Has("retention"):
		fmt.Fprint(w, "<Retention><RetainUntilDate>2001-01-01T00:00:00Z</RetainUntilDate></Retention>")
	default:
		return false
	}
	return true
}

func TestBucketIsExamined(t *testing.T) {
	for _, c := range []struct {
		quirk   s3test.Quirk
		want    string
		warning bool
	}{
		{s3test.RejectsConditions, "rejects conditional writes", true},
		{s3test.IgnoresConditions, "ignores conditional writes", true},
		{s3test.HasArchiveRule, "DEEP_ARCHIVE", false},
		{hasEndedLocks, "ended at", true},
	} {
		s := newScene(t, store.Keys{})
		bucket := s3test.NewFake(t, func(w http.ResponseWriter, r *http.Request) bool {
			answered := c.quirk(w, r)
			wasted := answered && r.Method == http.MethodPut && !strings.Contains(r.URL.Path, probeDir)
			if wasted || r.Method == http.MethodDelete {
				t.Errorf("%s: unexpected %s %s", c.want, r.Method, r.URL.Path)
			}
			return answered
		})
		for range 2 {
			result := s.run(Options{To: s.openBucket(bucket)}, nil)
			if len(result.Problems) != 1 || result.Problems[0].Warning != c.warning || !strings.Contains(fmt.Sprint(result.Warnings), c.want) {
				t.Errorf("got %+v, want only %q", result, c.want)
			}
		}
		probes := slices.DeleteFunc(bucket.Keys(), func(key string) bool { return !strings.Contains(key, probeDir) })
		if len(probes) != 1 {
			t.Errorf("%s: two updates have left %q", c.want, probes)
		}
	}
}

func TestRefusedBucketIsNotExamined(t *testing.T) {
	s := newScene(t, store.Keys{})
	bucket := s3test.NewFake(t, nil)
	s.claim(s.openBucket(bucket), "another")
	s.run(Options{To: s.openBucket(bucket)}, ErrRefused)
	if keys := bucket.Keys(); len(keys) != 1 {
		t.Errorf("the bucket has %q", keys)
	}
}

func TestEncryptedOnly(t *testing.T) {
	plain := newScene(t, store.Keys{})
	file := filepath.Join(t.TempDir(), "keys")
	plain.must(os.WriteFile(file, []byte("encrypted-only\na "+strings.Repeat("01", 32)), 0o600))
	keys, err := store.ReadKeys(file)
	plain.must(err)

	// In a store that began without encryption, the line is the mistake, and nothing is damaged.
	plain.keys = keys
	plain.run(Options{}, store.ErrKey)

	s := newScene(t, keys)
	s.run(Options{}, nil)
	s.checkWhole()
	content, err := store.ReadAll(t.Context(), store.Encrypt(s.original, keys), s.layer, 0, -1)
	s.must(err)
	s.remove(s.original, s.layer)
	s.must(s.original.Put(t.Context(), s.layer, store.Bytes(content)))
	s.run(Options{To: storetest.NewMemory()}, ErrDamaged)
}
