package redo

import (
	"everpage/wal"
	"everpage/wal/pg"
)

// Changes holds all effects of one record. Its contents are valid until Reset, which keeps the memory for the next
// record. Consumers must process the fields in declaration order.
type Changes struct {
	DropSpaces    []pg.Oid       // dropped with all their directories
	DropDatabases []DatabaseDir  // dropped with all their relations
	CopyDatabases []DatabaseCopy // directories copied as they are just before this record (CREATE DATABASE … FILE_COPY)
	Sizes         []SizeChange
	Pages         []PageChange
	SLRUTruncates []SLRUTruncate
	// Meta holds versioned metadata, such as control fields, relation maps, two-phase states, tablespaces and origins.
	Meta         []MetaChange
	Transactions []TransactionEnd // at most one
	RestorePoint string           // name, "" if none
	RestoreTime  pg.Timestamp     // valid if RestorePoint is set

	// Unredone is set by Contain to the reason why redo cannot handle the record. The deltas in Pages then hold the
	// record itself, and Reach and Lost describe what else it may have changed.
	Unredone error
	Reach    Reach
	Lost     []pg.RelFork // forks whose size and surviving pages are no longer known
	// Damaged are pages that a record of an extension's resource manager touches: they cannot be read from here on
	// until another record replaces them.
	Damaged []DamagedPage

	// Skip, optionally selects pages whose content is not needed, because other nodes store them. It is called for each
	// block reference before the content is read. If it returns true, images are not decompressed and the change is
	// marked Skipped. Reset preserves it.
	Skip func(key pg.PageKey) bool

	arena []byte // images and parts' main data
	tags  []Tag

	scratch wal.Scratch // of images
}

// DatabaseDir is one database's directory in one tablespace.
type DatabaseDir struct{ Spc, DB pg.Oid }

// DatabaseCopy copies a database's directory, all forks of all its relations, its relation map and PG_VERSION.
type DatabaseCopy struct{ From, To DatabaseDir }

// SLRUTruncate removes the segments of an SLRU that wholly precede Page in the SLRU's circular order
// (SimpleLruTruncate).
type SLRUTruncate struct {
	SLRU  pg.SLRU
	Major pg.Major // determines the entries per page of MultiXactOffsets
	Page  uint32
	// Members of multixacts are cut from StartSegment up to EndSegment exclusive, with wraparound
	// (PerformMembersTruncation).
	Members                  bool
	StartSegment, EndSegment uint32
	All                      bool // remove all segments (DeactivateCommitTs)
}

// DamagedPage is a page whose content is not known after a record, and why.
type DamagedPage struct {
	Key pg.PageKey
	Err error
}

// TransactionEnd is a commit or an abort, for the commit index.
type TransactionEnd struct {
	Commit bool
	XID    pg.TransactionID
	Time   pg.Timestamp
	Origin uint16
}

// MetaKind is a kind of small versioned object. The numbers are part of the store's key format.
type MetaKind uint8

// Kinds of metadata objects. ID distinguishes the objects of one kind, and a nil Value deletes one.
const (
	// ID[0] = a ControlGroup; value as ControlState encodes that group. Emitted by the ingest, not by Extract.
	MetaControl    MetaKind = 1
	MetaRelMap     MetaKind = 2 // ID = {tablespace, database}; value = pg_filenode.map's bytes
	MetaTwoPhase   MetaKind = 3 // ID = {xid}; value = the state file's bytes, CRC included
	MetaTablespace MetaKind = 4 // ID = {oid}; value = its location ("" for an in-place one)
	MetaDatabase   MetaKind = 5 // ID = {tablespace, database}; value = PG_VERSION's bytes
	MetaOrigin     MetaKind = 6 // ID = {origin}; value = remote LSN, uint64
	// ID = a hash of its path; value = path, mode and content of a configuration file (import only).
	MetaFile MetaKind = 7
	// ID = {step, oid}; value = a Removal: a transaction removed a database's or tablespace's files before its end.
	MetaRemoval MetaKind = 8
)

// MetaChange is one new version of a small object.
type MetaChange struct {
	Kind  MetaKind
	ID    [2]uint32
	Value []byte
	// IfGreater is for MetaOrigin: the change is ignored unless it increases the stored LSN (replorigin_advance without
	// go_backward).
	IfGreater bool
}

// Reset makes c ready for the next record.
func (c *Changes) Reset() {
	c.DropSpaces = c.DropSpaces[:0]
	c.DropDatabases = c.DropDatabases[:0]
	c.CopyDatabases = c.CopyDatabases[:0]
	c.Sizes = c.Sizes[:0]
	c.Pages = c.Pages[:0]
	c.SLRUTruncates = c.SLRUTruncates[:0]
	c.Meta = c.Meta[:0]
	c.Transactions = c.Transactions[:0]
	if c.RestorePoint != "" || c.Unredone != nil { // seldom, and to write pointers costs
		c.RestorePoint, c.RestoreTime, c.Unredone = "", 0, nil
	}
	c.Reach, c.Lost = ReachPages, c.Lost[:0]
	c.Damaged = c.Damaged[:0]
	c.arena = c.arena[:0]
	c.tags = c.tags[:0]
}
