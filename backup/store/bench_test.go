package store_test

import (
	"bytes"
	"io"
	"testing"

	"everpage/backup/store"
	"everpage/deploy/test/storetest"
)

// BenchmarkEncryption tells what encryption costs a core: each object is written to memory, and read back.
func BenchmarkEncryption(b *testing.B) {
	body := bytes.Repeat([]byte("0123456789abcdef"), 4<<20/16)
	keys := keyFile(b, line("a", 1))
	for name, s := range map[string]store.Store{"plain": storetest.NewMemory(), "encrypted": store.Encrypt(storetest.NewMemory(), keys)} {
		b.Run("put/"+name, func(b *testing.B) {
			b.SetBytes(int64(len(body)))
			for b.Loop() {
				if err := s.Put(b.Context(), "a", store.Bytes(body)); err != nil {
					b.Fatal(err)
				}
				b.StopTimer()
				if err := s.Delete(b.Context(), "a"); err != nil {
					b.Fatal(err)
				}
				b.StartTimer()
			}
		})
		b.Run("get/"+name, func(b *testing.B) {
			if err := s.Put(b.Context(), "a", store.Bytes(body)); err != nil {
				b.Fatal(err)
			}
			b.SetBytes(int64(len(body)))
			for b.Loop() {
				r, err := s.Get(b.Context(), "a", 0, -1)
				if err != nil {
					b.Fatal(err)
				}
				if n, err := io.Copy(io.Discard, r); n != int64(len(body)) {
					b.Fatal(n, err)
				}
				r.Close()
			}
		})
	}
}
