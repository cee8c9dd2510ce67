package store_test

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"everpage/backup/store"
	"everpage/deploy/test/s3test"
)

const asOfNoon = "&as-of=2025-03-01T13:00:00+01:00"

var noon = time.Date(2025, 3, 1, 12, 0, 0, 0, time.UTC)

// versionsOf parses changes such as "a@-2 x@1": the body "a" was written 2 s before noon, and deleted 1 s after it.
func versionsOf(name, changes string) (list []s3test.Version) {
	for c := range strings.FieldsSeq(changes) {
		body, seconds, _ := strings.Cut(c, "@")
		offset, _ := time.ParseDuration(seconds + "s")
		v := s3test.Version{Key: "p/" + name, LastModified: noon.Add(offset)}
		if body != "x" {
			v.Body = []byte(body)
		}
		list = append(list, v)
	}
	return list
}

// contents reads all objects of a store.
func contents(t *testing.T, s store.Store) (map[string]string, error) {
	all := map[string]string{}
	return all, s.List(t.Context(), "", func(i store.Info) error {
		body, err := store.ReadAll(t.Context(), s, i.Name, 0, i.Size)
		all[i.Name] = string(body)
		return err
	})
}

func TestPastChoosesVersions(t *testing.T) {
	history := []s3test.Version{ // as versitygw dates them; the IDs are of 2023 and of late 2025
		{Key: "p/swapped", ID: "01H00000000000000000000000", LastModified: noon.Add(time.Hour), Body: []byte("a")},
		{Key: "p/swapped", ID: "01K00000000000000000000000", LastModified: noon.Add(-time.Hour)},
	}
	want := map[string]string{"swapped": "a"}
	for name, c := range map[string]struct{ changes, want string }{
		"d/current":               {"a@-9", "a"},
		"d/deleted-later":         {"a@-9 x@5 x@6", "a"},
		"d/deleted-before":        {"a@-9 x@-0.1", ""},
		"d/deleted-at-once":       {"a@-9 x@-9", ""},
		"d/deleted-in-the-second": {"a@-9 x@0", "a"},
		"d/written-in-the-second": {"a@0.9 x@0.9", "a"},
		"d/written-later":         {"a@1", ""},
		"d/overwritten-later":     {"a@-9 bb@0 ccc@7", "a"},
		"d/overwritten-before":    {"a@-9 bb@-9 ccc@-9 x@4", "ccc"},
		"d/repaired":              {"a@-9 x@-3 bb@-3 x@4", "bb"},
		"d/between-two-lives":     {"a@-9 x@-3 bb@3", ""},
		"d/expired-before":        {"x@-9", ""},
	} {
		history = append(history, versionsOf(name, c.changes)...)
		if c.want != "" {
			want[name] = c.want
		}
	}
	for _, pageSize := range []int{1, 2, 3, 1000} {
		_, s := openFake(t, s3test.Versioned(pageSize, history), asOfNoon)
		if _, err := s.Stat(t.Context(), "d/written-later"); !errors.Is(err, store.ErrNotExist) {
			t.Errorf("a later object: %v", err)
		}
		if got, err := contents(t, s); err != nil || !maps.Equal(got, want) {
			t.Errorf("with pages of %d: %v, %v; want %v", pageSize, got, err, want)
		}
		for _, err := range []error{s.Put(t.Context(), "new", store.Bytes(nil)), s.Delete(t.Context(), "d/current")} {
			if !errors.Is(err, store.ErrPast) {
				t.Errorf("a change: %v", err)
			}
		}
	}
}

func TestPastJumpsOverHeartbeats(t *testing.T) {
	var history []s3test.Version
	want := map[string]string{"owner/0000000000000001": "a", "root/r": "a", "sources/s.1/root/r": "a"}
	for name := range want {
		history = append(history, versionsOf(name, "a@-9")...)
	}
	for _, prefix := range []string{"mark/", "owner/heartbeat-", "probe/", "sources/s.1/probe/"} {
		for i := range 500 {
			history = append(history, versionsOf(fmt.Sprint(prefix, i), "a@-9 x@9")...)
		}
	}
	var listings atomic.Int32
	versioned := s3test.Versioned(10, history)
	_, s := openFake(t, func(w http.ResponseWriter, r *http.Request) bool {
		if r.URL.Query().Has("versions") {
			listings.Add(1)
		}
		return versioned(w, r)
	}, asOfNoon)
	for range 2 {
		if got, err := contents(t, s); err != nil || !maps.Equal(got, want) || listings.Load() > 5 {
			t.Errorf("%v, %v, after %d listings", got, err, listings.Load())
		}
	}
}

func TestPastDoesNotGuess(t *testing.T) {
	for changes, want := range map[string]string{"x@5": "has expired", "a@5 x@-5": "contradict"} {
		_, s := openFake(t, s3test.Versioned(10, versionsOf("wal/1/00000001/000000010000000000000001", changes)), asOfNoon)
		if _, err := contents(t, s); !strings.Contains(fmt.Sprint(err), want) || store.IsDamage(err) {
			t.Errorf("%s: %v", changes, err)
		}
	}
}

func TestAsOfIsRefused(t *testing.T) {
	versioned, _ := openFake(t, s3test.Versioned(10, nil), "")
	url := versioned.URL("bucket", "p")
	for _, c := range [][2]string{
		{url + "&as-of=", "a zone"},
		{url + "&as-of=2025-03-01", "a zone"},
		{url + "&as-of=2025-03-01T12:00:00", "a zone"},
		{url + "&as-of=yesterday", "a zone"},
		{url + "&as-of=2999-01-01T00:00:00Z", "in the future"},
		{url + asOfNoon + asOfNoon, "more than once"},
		{url + asOfNoon + "&provider=gcs", "no delete markers"},
		{s3Server(t).URL("test", "p") + asOfNoon, "never enabled"},
		{"file://" + t.TempDir() + "?as-of=2025-03-01T12:00:00Z", "a directory has no versions"},
	} {
		if _, err := store.Open(t.Context(), c[0]); !strings.Contains(fmt.Sprint(err), c[1]) {
			t.Errorf("%s: %v, want %q", c[0], err, c[1])
		}
	}
}
