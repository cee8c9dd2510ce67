//go:build !amd64

package memtable

func prefetch([]byte) {}
