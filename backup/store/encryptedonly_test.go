package store_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"everpage/backup/store"
	"everpage/deploy/test/storetest"
)

func TestEncryptedOnlyRefusesPlainObjects(t *testing.T) {
	keys := keyFile(t, line("a", 1), "encrypted-only\n")
	conform(t, store.Encrypt(storetest.NewMemory(), keys))
	for _, size := range []int{0, 10, 1000} {
		m := storetest.NewMemory()
		raw(t, m, "x", make([]byte, size))
		s := store.Encrypt(m, keys)
		_, whole := store.ReadAll(t.Context(), s, "x", 0, -1)
		_, part := store.ReadAll(t.Context(), s, "x", 2, 3)
		_, stat := s.Stat(t.Context(), "x")
		for _, err := range []error{whole, part, stat} {
			if !errors.Is(err, store.ErrCorrupt) || !strings.Contains(err.Error(), "not encrypted") {
				t.Errorf("%d bytes: %v", size, err)
			}
		}
	}
}

func TestEncryptedOnlyInKeyFile(t *testing.T) {
	keys := keyFile(t, "encrypted-only\n", line("a", 1))
	if !keys.Encrypts() {
		t.Error("the line takes the place of the first key")
	}
	if keys.Fingerprint() == keyFile(t, line("a", 1)).Fingerprint() {
		t.Error("a copy of the file without the line would be confirmed")
	}
	path := filepath.Join(t.TempDir(), "keys")
	for _, text := range []string{"encrypted-only\n", "plain\n" + line("a", 1) + "encrypted-only\n"} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := store.ReadKeys(path); err == nil {
			t.Errorf("%q is accepted", text)
		}
	}
}
