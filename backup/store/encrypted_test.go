package store_test

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"everpage/backup/store"
	"everpage/deploy/test/randtest"
	"everpage/deploy/test/storetest"
)

// line is a line of a key file.
func line(name string, secret byte) string {
	return name + " " + base64.StdEncoding.EncodeToString(bytes.Repeat([]byte{secret}, 32)) + "\n"
}

// keyFile reads keys from a file with these lines.
func keyFile(t testing.TB, lines ...string) store.Keys {
	t.Helper()
	path := filepath.Join(t.TempDir(), "keys")
	if err := os.WriteFile(path, []byte(strings.Join(lines, "")), 0o600); err != nil {
		t.Fatal(err)
	}
	keys, err := store.ReadKeys(path)
	if err != nil {
		t.Fatal(err)
	}
	return keys
}

func TestKeyFileWithByteOrderMark(t *testing.T) {
	if keyFile(t, "\ufeff", line("a", 1)).Fingerprint() != keyFile(t, line("a", 1)).Fingerprint() {
		t.Error("a byte order mark changes the keys")
	}
}

func TestEncryptedConforms(t *testing.T) {
	conform(t, store.Encrypt(open(t, "file://"+t.TempDir()), keyFile(t, line("a", 1))))
	conform(t, store.Encrypt(storetest.NewMemory(), keyFile(t, line("a", 1))))
}

func TestWithoutKeysConforms(t *testing.T) {
	m := storetest.NewMemory()
	s := store.Encrypt(m, store.Keys{})
	if err := s.Put(t.Context(), "a", store.Bytes([]byte("plain"))); err != nil {
		t.Fatal(err)
	}
	if got, err := store.ReadAll(t.Context(), m, "a", 0, -1); err != nil || string(got) != "plain" {
		t.Errorf("without a key %q was written, %v", got, err)
	}
	if i, err := s.Stat(t.Context(), "a"); err != nil || i.Size != 5 {
		t.Errorf("%+v, %v", i, err)
	}
}

// randomBody has a length near the bounds of frames, or any.
func randomBody(r *rand.Rand) []byte {
	n := r.IntN(4)*(64<<10) + []int{-1, 0, 1, r.IntN(64 << 10)}[r.IntN(4)]
	b := make([]byte, max(n, 0))
	for i := range b {
		b[i] = byte(r.Uint32())
	}
	return b
}

// TestRangesOfEncrypted: any range is that of the plain object, whether the header is known or not, and nothing of it stands in the other store.
func TestRangesOfEncrypted(t *testing.T) {
	r := randtest.New(t)
	keys := keyFile(t, line("a", 1))
	for round := range randtest.Rounds(60) {
		m, body := storetest.NewMemory(), randomBody(r)
		s := store.Encrypt(m, keys)
		if err := s.Put(t.Context(), "a/b", store.Bytes(body)); err != nil {
			t.Fatal(err)
		}
		raw, err := store.ReadAll(t.Context(), m, "a/b", 0, -1)
		if err != nil || len(body) > 16 && bytes.Contains(raw, body[len(body)-16:]) {
			t.Fatalf("round %d: plain bytes are in the store, %v", round, err)
		}
		for range 20 {
			if r.IntN(2) == 0 {
				s = store.Encrypt(m, keys)
			}
			from := r.Int64N(int64(len(body)) + 1)
			length := r.Int64N(int64(len(body))-from+1) - 1
			if length <= 0 {
				length = -1
			}
			want := body[from:]
			if length > 0 {
				want = want[:length]
			}
			got, err := store.ReadAll(t.Context(), s, "a/b", from, length)
			if err != nil || !bytes.Equal(got, want) {
				t.Fatalf("round %d: %d bytes at %d of %d: got %d, %v", round, length, from, len(body), len(got), err)
			}
		}
		if _, err := store.ReadAll(t.Context(), s, "a/b", int64(len(body))/2, int64(len(body))+1); !errors.Is(err, store.ErrTruncated) {
			t.Errorf("more than there is: %v", err)
		}
	}
}

// raw puts bytes into a store as they are, in place of what is there.
func raw(t *testing.T, m *storetest.Memory, name string, b []byte) {
	t.Helper()
	if err := errors.Join(m.Delete(t.Context(), name), m.Put(t.Context(), name, store.Bytes(b))); err != nil {
		t.Fatal(err)
	}
}

// TestChangedObjectsAreRefused: whatever was done to an object's bytes, reads give the right ones or an error.
func TestChangedObjectsAreRefused(t *testing.T) {
	const frame, head = 64<<10 + 32, 88
	r := randtest.New(t)
	keys := keyFile(t, line("a", 1))
	m := storetest.NewMemory()
	body := make([]byte, 200<<10)
	for i := range body {
		body[i] = byte(r.Uint32())
	}
	for _, name := range []string{"x", "y"} {
		if err := store.Encrypt(m, keys).Put(t.Context(), name, store.Bytes(body)); err != nil {
			t.Fatal(err)
		}
	}
	x, err := store.ReadAll(t.Context(), m, "x", 0, -1)
	if err != nil {
		t.Fatal(err)
	}
	y, err := store.ReadAll(t.Context(), m, "y", 0, -1)
	if err != nil {
		t.Fatal(err)
	}
	swap := func(b, from []byte, i, j int) []byte { // frame i of b becomes frame j of from
		out := bytes.Clone(b)
		copy(out[head+i*frame:][:frame], from[head+j*frame:][:frame])
		return out
	}
	changed := map[string][]byte{
		"another name": y, "only the header": x[:head], "one frame less": x[:head+3*frame], "cut within a frame": x[:head+frame+100], "one byte more": append(bytes.Clone(x), 0),
		"a frame twice": swap(x, x, 1, 0), "another object's frame": swap(x, y, 1, 1), "another object's header": append(bytes.Clone(y[:head]), x[head:]...),
	}
	// Without its magic, an object is a plain one: see TestObjectWithoutMagicIsReturnedAsStored.
	const magic = len("EPCRYPT1")
	for range randtest.Rounds(200) {
		b, at := bytes.Clone(x), magic+r.IntN(len(x)-magic)
		if r.IntN(4) == 0 {
			at = magic + r.IntN(head-magic)
		}
		b[at] ^= 1 << r.IntN(8)
		changed["bit flipped at "+hex.EncodeToString([]byte{byte(at >> 16), byte(at >> 8), byte(at)})] = b
	}
	for _, what := range slices.Sorted(maps.Keys(changed)) {
		b := changed[what]
		raw(t, m, "x", b)
		got, err := store.ReadAll(t.Context(), store.Encrypt(m, keys), "x", 0, -1)
		if err == nil {
			t.Errorf("%s: %d bytes were read, equal %v", what, len(got), bytes.Equal(got, body))
		}
		for range 5 {
			from := r.IntN(len(body))
			length := r.IntN(len(body)-from) + 1
			if got, err := store.ReadAll(t.Context(), store.Encrypt(m, keys), "x", int64(from), int64(length)); err == nil && !bytes.Equal(got, body[from:from+length]) {
				t.Errorf("%s: wrong bytes at %d", what, from)
			}
		}
	}
}

// A store can have plain objects from before its encryption. One with a corrupt magic is taken for such an object, and
// is left to the checksum of its own format.
func TestObjectWithoutMagicIsReturnedAsStored(t *testing.T) {
	keys := keyFile(t, line("a", 1))
	m := storetest.NewMemory()
	if err := store.Encrypt(m, keys).Put(t.Context(), "x", store.Bytes([]byte("body"))); err != nil {
		t.Fatal(err)
	}
	stored, err := store.ReadAll(t.Context(), m, "x", 0, -1)
	if err != nil {
		t.Fatal(err)
	}
	stored[0] ^= 1
	raw(t, m, "x", stored)
	got, err := store.ReadAll(t.Context(), store.Encrypt(m, keys), "x", 0, -1)
	if err != nil || !bytes.Equal(got, stored) {
		t.Errorf("read %q: %v", got, err)
	}
}

// TestKeysOfAStore: which keys read, which write, and that nobody who lacks one writes anything.
func TestKeysOfAStore(t *testing.T) {
	m := storetest.NewMemory()
	put := func(s store.Store, name string) error {
		return s.Put(t.Context(), name, store.Bytes([]byte("body of "+name)))
	}
	reads := func(what string, s store.Store, names ...string) {
		t.Helper()
		for _, name := range names {
			if got, err := store.ReadAll(t.Context(), s, name, 0, -1); err != nil || string(got) != "body of "+name {
				t.Errorf("%s: %s: %q, %v", what, name, got, err)
			}
			if got, err := store.ReadAll(t.Context(), s, name, 5, 2); err != nil || string(got) != "of" {
				t.Errorf("%s: a part of %s: %q, %v", what, name, got, err)
			}
		}
	}
	objects := func() (names []string) {
		if err := m.List(t.Context(), "", func(i store.Info) error { names = append(names, i.Name); return nil }); err != nil {
			t.Fatal(err)
		}
		return names
	}
	if err := put(store.Encrypt(m, store.Keys{}), "old"); err != nil {
		t.Fatal(err)
	}
	// Plain first: nodes learn the key one after the other, before any of them encrypts.
	if err := put(store.Encrypt(m, keyFile(t, "plain\n", line("a", 1))), "older"); err != nil || len(objects()) != 2 {
		t.Fatalf("%v, %v", objects(), err)
	}
	first := store.Encrypt(m, keyFile(t, line("a", 1)))
	if err := put(first, "one"); err != nil {
		t.Fatal(err)
	}
	reads("encryption was switched on", first, "old", "older", "one")
	rotated := store.Encrypt(m, keyFile(t, line("b", 2), line("a", 1)))
	if err := put(rotated, "two"); err != nil {
		t.Fatal(err)
	}
	reads("a new key", rotated, "old", "one", "two")
	reads("the new key behind the old one", store.Encrypt(m, keyFile(t, line("a", 1), line("b", 2))), "old", "one", "two")
	before := objects()
	for what, c := range map[string]struct {
		keys store.Keys
		want string
	}{
		"no key":                   {store.Keys{}, "--store-key-file"},
		"the old key only":         {keyFile(t, line("a", 1)), "key b, which"},
		"the new key only":         {keyFile(t, line("b", 2)), "key a, which"},
		"another key of that name": {keyFile(t, line("b", 3), line("a", 1)), "differs from the key"},
		"plain, and one missing":   {keyFile(t, "plain\n", line("a", 1)), "key b, which"},
	} {
		s := store.Encrypt(m, c.keys)
		for call, err := range map[string]error{
			"check": s.Check(t.Context()), "put": put(s, "three"), "delete": s.Delete(t.Context(), "one"), "stat": fail2(s.Stat(t.Context(), "one")),
			"get": fail2(s.Get(t.Context(), "one", 0, -1)), "list": s.List(t.Context(), "", func(store.Info) error { return nil }),
		} {
			if !errors.Is(err, store.ErrKey) || !strings.Contains(err.Error(), c.want) {
				t.Errorf("%s: %s: %v", what, call, err)
			}
		}
	}
	if now := objects(); strings.Join(now, " ") != strings.Join(before, " ") {
		t.Errorf("a wrong key changed the store from %v to %v", before, now)
	}
}

// TestKeylessLearns: who has no key notices within a minute that others encrypt now.
func TestKeylessLearns(t *testing.T) {
	keys := keyFile(t, line("a", 1))
	synctest.Test(t, func(t *testing.T) {
		m := storetest.NewMemory()
		s := store.Encrypt(m, store.Keys{})
		if err := s.Put(t.Context(), "a", store.Bytes(nil)); err != nil {
			t.Fatal(err)
		}
		if err := store.Encrypt(m, keys).Put(t.Context(), "b", store.Bytes(nil)); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		if err := s.Put(t.Context(), "c", store.Bytes(nil)); !errors.Is(err, store.ErrKey) {
			t.Error(err)
		}
	})
}

// TestEncryptedFaults: a store that fails is not taken for one without keys, nor a header that breaks off for none.
func TestEncryptedFaults(t *testing.T) {
	keys := keyFile(t, line("a", 1))
	m := storetest.NewMemory()
	body := bytes.Repeat([]byte("page"), 1000)
	if err := store.Encrypt(m, keys).Put(t.Context(), "a", store.Bytes(body)); err != nil {
		t.Fatal(err)
	}
	randtest.EachCall(t, func(at int) bool {
		for _, fault := range []storetest.Fault{{Err: storetest.ErrInjected}, {Truncate: true}} {
			calls := 0
			s := store.Encrypt(&storetest.Faulty{Store: m, Decide: func(string, string) storetest.Fault {
				if calls++; calls == at+1 {
					return fault
				}
				return storetest.Fault{}
			}}, keys)
			got, err := store.ReadAll(t.Context(), s, "a", 4, 8)
			if err == nil && string(got) != "pagepage" {
				t.Errorf("fault at call %d: %q", at, got)
			}
			if calls <= at {
				return false
			}
		}
		return true
	})
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if err := store.Encrypt(m, keys).Put(ended, "b", store.Bytes(body)); !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
}

func TestEncryptedFaults_Slow(t *testing.T) { TestEncryptedFaults(t) }

// TestBodyIsReadInAnyOrder: an upload reads it more than once, in parts, and must send the same bytes.
func TestBodyIsReadInAnyOrder(t *testing.T) {
	r := randtest.New(t)
	body := make([]byte, 300<<10)
	s := store.Encrypt(reader{Memory: storetest.NewMemory(), read: func(b store.Body) {
		all := make([]byte, b.Size())
		if n, err := b.ReadAt(all, 0); n != len(all) {
			t.Fatalf("%d of %d bytes, %v", n, len(all), err)
		}
		for range 100 {
			at := r.IntN(len(all))
			part := make([]byte, r.IntN(100<<10))
			n, err := b.ReadAt(part, int64(at))
			if want := all[at:min(at+len(part), len(all))]; !bytes.Equal(part[:n], want) || n < len(part) && !errors.Is(err, io.EOF) {
				t.Fatalf("%d bytes at %d: %d, %v", len(part), at, n, err)
			}
		}
	}}, keyFile(t, line("a", 1)))
	if err := s.Put(t.Context(), "a", store.Bytes(body)); err != nil {
		t.Fatal(err)
	}
}

// reader is a store that looks at bodies before it takes them.
type reader struct {
	*storetest.Memory
	read func(store.Body)
}

func (r reader) Put(ctx context.Context, name string, body store.Body) error {
	if name == "a" {
		r.read(body)
	}
	return r.Memory.Put(ctx, name, body)
}

func TestKeyFiles(t *testing.T) {
	path := filepath.Join(t.TempDir(), "keys")
	for what, c := range map[string]struct{ text, want string }{
		"nothing":     {"# a comment\n\n", "no key"},
		"only plain":  {"plain\n", "no key"},
		"plain later": {line("a", 1) + "plain\n", "line 2"},
		"short":       {"a " + base64.StdEncoding.EncodeToString(make([]byte, 31)) + "\n", "must be 32 bytes"},
		"no name":     {base64.StdEncoding.EncodeToString(make([]byte, 32)) + "\n", "expected a name and a key"},
		"bad name":    {line("A/b", 1), "line 1"},
		"twice":       {line("a", 1) + line("a", 2), "line 2"},
	} {
		if err := os.WriteFile(path, []byte(c.text), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := store.ReadKeys(path); err == nil || !strings.Contains(err.Error(), c.want) || !strings.Contains(err.Error(), path) {
			t.Errorf("%s: %v", what, err)
		}
	}
	if err := os.WriteFile(path, []byte("a "+strings.Repeat("0f", 32)), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := store.AddKey(path, "b"); err != nil {
		t.Fatal(err)
	}
	if err := store.AddKey(path, "b"); err == nil {
		t.Error("a second key of one name was added")
	}
	if _, err := store.ReadKeys(path); err != nil {
		t.Error(err)
	}
	if err := os.Chmod(path, 0o604); err != nil {
		t.Fatal(err)
	}
	if _, err := store.ReadKeys(path); err == nil || !strings.Contains(err.Error(), "chmod 600") {
		t.Errorf("a file that all can read: %v", err)
	}

	advice := "chmod 600"
	if os.Geteuid() == 0 {
		advice = "chmod 640" // a node reads root's file through its group
	}
	if err := os.Chmod(path, 0o644); err != nil {
		t.Fatal(err)
	}
	if _, err := store.ReadKeys(path); err == nil || !strings.Contains(err.Error(), advice) {
		t.Errorf("got %v, want the advice %s", err, advice)
	}
}
