package chunk

import (
	"slices"
	"testing"

	"everpage/chunk/format"
	"everpage/chunk/memtable"
)

func TestTablesEndWithGroupsOfShards(t *testing.T) {
	const shards = 64
	var o memtable.Sorted
	for _, shard := range []byte{0, 7, 7, 8, 40, 41, 63} {
		p := format.MakePrefix(format.ClassPage, 1, 1663, 5, 16384, 0, uint32(len(o.Nodes)))
		p[6] = shard
		o.Nodes = append(o.Nodes, &memtable.Node{Prefix: p})
	}
	o.Pages = len(o.Nodes)
	if got, want := tableEnds(&o, 1, shards), []int{3, 4, 6, 7}; !slices.Equal(got, want) {
		t.Errorf("tables of pages end at %v, want %v", got, want)
	}
	o.Nodes = append(o.Nodes, &memtable.Node{Prefix: format.ProgressPrefix(1)})
	if got, want := tableEnds(&o, 1, shards), []int{3, 4, 6, 7, 8}; !slices.Equal(got, want) {
		t.Errorf("with metadata, tables end at %v, want %v", got, want)
	}
}
