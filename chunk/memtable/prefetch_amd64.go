package memtable

// prefetch has the processor load the first and the last byte of a value, and does not wait for them.
//
//go:noescape
func prefetch(value []byte)
