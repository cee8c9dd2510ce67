// Package wal reads PostgreSQL's write-ahead log: segments, pages, records, block references and images, of all
// supported majors.
package wal

import "everpage/wal/pg"

// Limits and lengths of the record format (xlogrecord.h).
const (
	RecordHeaderSize = 24 // SizeOfXLogRecord
	MaxBlockID       = 32 // XLR_MAX_BLOCK_ID
)

// Record is one decoded WAL record. All slices borrow the reader's memory and are valid until its next call; copy them
// to retain them.
type Record struct {
	Major    pg.Major
	Timeline pg.TimelineID // of the page on which the record starts

	Start pg.LSN // first byte of its header (ReadRecPtr)
	// End is the MAXALIGNed end of the record (EndRecPtr), and the LSN of every version that it creates. An XLOG_SWITCH
	// ends with its segment.
	End  pg.LSN
	Prev pg.LSN // xl_prev: Start of the record before

	Rmgr        Rmgr
	Info        uint8 // xl_info, both nibbles
	XID         pg.TransactionID
	TotalLength uint32 // xl_tot_len, bytes
	CRC         uint32

	Origin      uint16           // replication origin, 0 if none
	TopLevelXID pg.TransactionID // 0 if none; wal_level=logical only

	Blocks []Block // in the order of the record; IDs ascend
	Main   []byte  // main data
	Raw    []byte  // the whole record, header first and page headers left out: TotalLength bytes

	// Undecoded is the reason why a record with a valid CRC could not be decoded; a later minor release may have
	// written it. If it is set, Blocks and Main are empty.
	Undecoded error
}

// Op returns the resource manager's own nibble of Info (xl_info & ~XLR_INFO_MASK).
func (r *Record) Op() uint8 { return r.Info & 0xF0 }

// Block finds the reference with this ID, nil if the record has none.
func (r *Record) Block(id uint8) *Block {
	for i := range r.Blocks {
		if r.Blocks[i].ID == id {
			return &r.Blocks[i]
		}
	}
	return nil
}

// Block is one block reference of a record.
type Block struct {
	ID       uint8
	WillInit bool // BKPBLOCK_WILL_INIT: redo starts from a zero page
	HasImage bool
	HasData  bool // BKPBLOCK_HAS_DATA
	pg.PageKey
	Image Image  // valid if HasImage
	Data  []byte // the block's own data; to be ignored where the image is applied
}

// Compression of a block image.
type Compression uint8

// Compression methods. The decoder maps the differing flag bits of PostgreSQL 14 and 15 to these.
const (
	NoCompression Compression = iota
	PGLZ
	LZ4
	Zstd
)

// Image is a full-page image as stored in the record, possibly compressed.
type Image struct {
	// Apply (BKPIMAGE_APPLY) is set if the image replaces the page. Otherwise it is for consistency checks only, and is
	// never stored.
	Apply       bool
	Compression Compression
	HoleOffset  uint16
	HoleLength  uint16 // bytes left out at HoleOffset, all zero
	Info        uint8  // raw bimg_info
	Data        []byte
}
