package redo

import (
	"encoding/binary"

	"everpage/wal"
	"everpage/wal/pg"
)

// AccessMethod is the access method of a page, as inferred from its special space.
type AccessMethod string

// The access methods whose pages can be told apart.
const (
	MethodHeap     AccessMethod = "heap"
	MethodBtree    AccessMethod = "btree"
	MethodHash     AccessMethod = "hash"
	MethodGist     AccessMethod = "gist"
	MethodSPGist   AccessMethod = "spgist"
	MethodGin      AccessMethod = "gin"
	MethodBRIN     AccessMethod = "brin"
	MethodBloom    AccessMethod = "bloom"
	MethodSequence AccessMethod = "sequence"
	MethodUnknown  AccessMethod = "unknown"
)

// MethodOf infers the access method of a page. An invalid page counts as a heap's.
func MethodOf(p pg.Page) AccessMethod {
	sp := int(p.Special())
	if sp == pg.BlockSize || !p.Valid() {
		return MethodHeap
	}
	last := binary.LittleEndian.Uint16(p[pg.BlockSize-2:])
	switch pg.BlockSize - sp {
	case 16:
		switch {
		case last == 0xFF80:
			return MethodHash
		case last == 0xFF81:
			return MethodGist
		case last == 0xFF82:
			return MethodSPGist
		case last <= 0xFF7F:
			return MethodBtree
		}
	case 8:
		switch {
		case last == 0xF091, last == 0xF092, last == 0xF093:
			return MethodBRIN
		case last == 0xFF82:
			return MethodSPGist
		case last == 0xFF83:
			return MethodBloom
		case binary.LittleEndian.Uint32(p[sp:]) == 0x1717:
			return MethodSequence
		}
		return MethodGin
	}
	return MethodUnknown
}

var methodRmgrs = map[AccessMethod]wal.Rmgr{
	MethodHeap: wal.RmHeap, MethodBtree: wal.RmBtree, MethodHash: wal.RmHash, MethodGist: wal.RmGist, MethodSPGist: wal.RmSPGist, MethodGin: wal.RmGin,
	MethodBRIN: wal.RmBRIN, MethodBloom: wal.RmGeneric, MethodSequence: wal.RmSequence,
}
