package verify

import (
	"encoding/binary"

	"everpage/redo"
	"everpage/wal/pg"
)

const (
	bloomMetaFlag = 1 << 0
	bloomMagic    = 0xDBAC0DED // follows the page header
)

// unloggedBloom reports whether p is the metapage in the init fork of a bloom index and has no LSN.
//
// PostgreSQL 16 and later initialize that page with a generic record, which is not written for an unlogged table. A
// standby thus has an empty fork, and after promotion the index fails until REINDEX.
func unloggedBloom(key pg.PageKey, p pg.Page) bool {
	return key.Fork == pg.InitFork && key.Block == 0 && p.LSN() == 0 && redo.MethodOf(p) == redo.MethodBloom &&
		binary.LittleEndian.Uint16(p[int(p.Special())+2:])&bloomMetaFlag != 0 && binary.LittleEndian.Uint32(p[pg.PageHeaderSize:]) == bloomMagic
}
