package memtable

// prefetch starts loading the first and last byte of a value into the CPU cache.
//
//go:noescape
func prefetch(value []byte)
