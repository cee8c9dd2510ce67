package main

import (
	"encoding/binary"

	"everpage/wal/pg"
)

// This file decodes the metapages of indexes. They have a structure where other pages have line pointers.

// metapageView has the integer fields of a metapage, by the names that pageinspect gives them.
type metapageView struct {
	Method string      `json:"access_method"`
	Fields []metaValue `json:"fields"`
}

type metaValue struct {
	Name  string `json:"name"`
	Value uint64 `json:"value"`
}

// metaField is a field's position after the page header.
type metaField struct {
	name         string
	offset, size int
}

type metaLayout struct {
	method string
	fields []metaField
}

// metaLayouts is indexed by the magic number with which a metapage begins. None of those is a valid line pointer.
var metaLayouts = map[uint32]metaLayout{
	0x053162: {"btree", []metaField{
		{"version", 4, 4}, {"root", 8, 4}, {"level", 12, 4}, {"fastroot", 16, 4}, {"fastlevel", 20, 4}, {"last_cleanup_num_delpages", 24, 4},
	}},
	0x6440640: {"hash", []metaField{
		{"version", 4, 4}, {"ffactor", 16, 2}, {"bsize", 18, 2}, {"bmsize", 20, 2}, {"bmshift", 22, 2}, {"maxbucket", 24, 4},
		{"highmask", 28, 4}, {"lowmask", 32, 4}, {"ovflpoint", 36, 4}, {"firstfree", 40, 4}, {"nmaps", 44, 4},
	}},
	0xA8109CFA: {"brin", []metaField{{"version", 4, 4}, {"pagesperrange", 8, 4}, {"lastrevmappage", 12, 4}}},
	0xBA0BABEE: {method: "spgist"}, // the rest is a cache, which is not in the WAL
	0xDBAC0DED: {method: "bloom"},
}

// A GIN metapage has no magic number, but a flag at the end of its special space.
const (
	ginSpecialSize = 8
	ginMetaFlags   = 1 << 3
)

var ginLayout = metaLayout{"gin", []metaField{
	{"pending_head", 0, 4}, {"pending_tail", 4, 4}, {"tail_free_size", 8, 4}, {"n_pending_pages", 12, 4}, {"n_pending_tuples", 16, 8},
	{"n_total_pages", 24, 4}, {"n_entry_pages", 28, 4}, {"n_data_pages", 32, 4}, {"n_entries", 40, 8}, {"version", 48, 4},
}}

// metapageOf returns nil unless block 0 of a main fork is a metapage.
func metapageOf(p pg.Page) *metapageView {
	data := p[pg.PageHeaderSize:]
	layout, ok := metaLayouts[binary.LittleEndian.Uint32(data)]
	if p.Special() == pg.BlockSize-ginSpecialSize && binary.LittleEndian.Uint16(p[pg.BlockSize-2:]) == ginMetaFlags {
		layout, ok = ginLayout, true
	}
	if !ok {
		return nil
	}
	v := &metapageView{Method: layout.method, Fields: []metaValue{}}
	for _, f := range layout.fields {
		var widened [8]byte
		copy(widened[:], data[f.offset:f.offset+f.size])
		v.Fields = append(v.Fields, metaValue{f.name, binary.LittleEndian.Uint64(widened[:])})
	}
	return v
}
