package format

import (
	"encoding/binary"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
)

// Filter is the policy of the Bloom filters that are written: Pebble's, over a hash of the key.
//
// Pebble's own hash barely mixes the last two bytes of a key, which is where the pages of a relation differ. In a table
// that spans a few thousand blocks, its filter accepts most absent pages.
//
// A reader that does not know a table's policy reads the table without a filter. Name and hash are part of the store's
// format.
var Filter pebble.FilterPolicy = hashedFilter{}

// Filters returns the policies that tables may have, for pebble.Options.Filters.
func Filters() map[string]pebble.FilterPolicy {
	return map[string]pebble.FilterPolicy{Filter.Name(): Filter, plainFilter.Name(): plainFilter}
}

const plainFilter = bloom.FilterPolicy(10) // bits for each key

type hashedFilter struct{}

func (hashedFilter) Name() string { return "everpage.bloom.xxh64" }

func (hashedFilter) MayContain(t pebble.FilterType, filter, key []byte) bool {
	var hash [8]byte
	binary.LittleEndian.PutUint64(hash[:], xxhash.Sum64(key))
	return plainFilter.MayContain(t, filter, hash[:])
}

func (hashedFilter) NewWriter(t pebble.FilterType) pebble.FilterWriter {
	return &hashedFilterWriter{FilterWriter: plainFilter.NewWriter(t)}
}

type hashedFilterWriter struct {
	pebble.FilterWriter
	hash [8]byte
}

func (w *hashedFilterWriter) AddKey(key []byte) {
	binary.LittleEndian.PutUint64(w.hash[:], xxhash.Sum64(key))
	w.FilterWriter.AddKey(w.hash[:])
}
