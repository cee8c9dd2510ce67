package e2e

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"everpage/backup/store"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/randtest"
	"everpage/wal/pg"
)

// TestEncryptedStore_Slow: nothing of the database can be read in the bucket, all of it comes back with the key, and without the key nothing is begun.
func TestEncryptedStore_Slow(t *testing.T) {
	t.Parallel()
	random := randtest.New(t)
	keyFile := filepath.Join(t.TempDir(), "keys")
	noError(t, store.AddKey(keyFile, "first"))
	s, b := newPrimary(t), newBackedUp(t, "--store-key-file", keyFile)
	const row = "kept-by-nobody-but-us-7Qz1"
	s.MustSQL(t, "postgres", "create role clerk login password 'a secret'", "create table ledger as select '"+row+"' as entry")
	pgbench(t, s, "-i", "-s", "1")
	hash := s.MustSQL(t, "postgres", "select rolpassword from pg_authid where rolname = 'clerk'")[0][0]
	attach(t, b.node, s)
	first := caughtUp(t, b.node, s)
	s.MustSQL(t, "postgres", "insert into ledger values ('"+row+"')")
	pgbench(t, s, "-c", "2", "-t", "200")
	end := caughtUp(t, b.node, s)
	backupList(t, b.node, "backup", "now")
	b.node.Must(t, "verify")
	diagnosed(t, b.node, "store key", "no copy of the object store's encryption keys has been confirmed")
	other := filepath.Join(t.TempDir(), "other")
	noError(t, store.AddKey(other, "first"))
	if r := b.node.Run(t.Context(), "store", "confirm-copy", other); r.Code == 0 || !strings.Contains(r.Stderr, "copy the --store-key-file") {
		t.Errorf("a file with another key passes for a copy: %s%s", r.Stdout, r.Stderr)
	}
	b.node.Must(t, "store", "confirm-copy", keyFile)
	healthy(t, b.node, "once there is a copy of the key")
	want := recordedDigests(t, b.node, random, first, end, 4)
	b.node.Kill9()

	// The same objects are looked at as the bucket has them, and with the key: there both texts must be found, or not finding them would say nothing.
	dir := b.s3.Path("history", "cluster")
	bucket, err := store.OpenFile(dir)
	noError(t, err)
	keys, err := store.ReadKeys(keyFile)
	noError(t, err)
	for _, text := range []string{row, hash} {
		if names := objectsWith(t, bucket, text); len(names) > 0 {
			t.Errorf("%q can be read in %v", text, names)
		}
		if names := objectsWith(t, store.Encrypt(bucket, keys), text); len(names) == 0 {
			t.Errorf("%q is in no object even with the key", text)
		}
	}

	noError(t, os.RemoveAll(b.node.Data()))
	keyless := nodetest.Config{Binary: everpage, Data: filepath.Join(t.TempDir(), "keyless"), Env: b.s3.Env(), Args: []string{"--recover", "--store", b.url}}
	if _, err := nodetest.Start(t.Context(), keyless); err == nil || !strings.Contains(err.Error(), "encrypted with the key first") || !strings.Contains(err.Error(), "--store-key-file") {
		t.Errorf("recovery without the key: %v", err)
	}
	n := b.recovered(t)
	waitReadable(t, n, end)
	compareDigests(t, n, want)
	restored(t, n)
	compareDigests(t, n, map[pg.LSN]uint64{end: want[end]})
	n.Must(t, "verify")
}

// objectsWith lists the objects that have a text somewhere.
func objectsWith(t *testing.T, s store.Store, text string) (names []string) {
	t.Helper()
	if err := s.List(t.Context(), "", func(i store.Info) error {
		b, err := store.ReadAll(t.Context(), s, i.Name, 0, -1)
		if bytes.Contains(b, []byte(text)) {
			names = append(names, i.Name)
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
	return names
}

// TestEncryptionSwitchedOn_Slow: a history that began without a key goes on with one, and then with another. All of it comes back.
func TestEncryptionSwitchedOn_Slow(t *testing.T) {
	t.Parallel()
	random := randtest.New(t)
	s, b := newPrimary(t), newBackedUp(t)
	pgbench(t, s, "-i", "-s", "1")
	attach(t, b.node, s)
	first := caughtUp(t, b.node, s)
	pgbench(t, s, "-c", "2", "-t", "100")
	caughtUp(t, b.node, s)
	b.node.Must(t, "backup", "now")

	keyFile := filepath.Join(t.TempDir(), "keys")
	plain := b.args
	var end pg.LSN
	for _, name := range []string{"first", "second"} {
		noError(t, store.AddKey(keyFile, name))
		newestFirst(t, keyFile)
		b.args = append(plain[:len(plain):len(plain)], "--store-key-file", keyFile)
		noError(t, b.node.Stop())
		b.node.SetArgs(b.args...)
		noError(t, b.node.StartAgain(t.Context()))
		pgbench(t, s, "-c", "2", "-t", "100")
		end = caughtUp(t, b.node, s)
		b.node.Must(t, "backup", "now")
		b.node.Must(t, "gc")
		b.node.Must(t, "verify")
	}
	want := recordedDigests(t, b.node, random, first, end, 4)
	b.node.Kill9()
	noError(t, os.RemoveAll(b.node.Data()))
	n := b.recovered(t)
	waitReadable(t, n, end)
	restored(t, n)
	compareDigests(t, n, want)
}

// newestFirst has the key encrypt that was added last.
func newestFirst(t *testing.T, path string) {
	t.Helper()
	lines := strings.SplitAfter(strings.TrimSuffix(textOfFile(t, path), "\n")+"\n", "\n")
	lines = lines[:len(lines)-1]
	slices.Reverse(lines)
	noError(t, os.WriteFile(path, []byte(strings.Join(lines, "")), 0o600))
}
