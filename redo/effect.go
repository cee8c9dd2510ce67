package redo

import (
	"bytes"
	"encoding/binary"
	"slices"

	"everpage/wal"
	"everpage/wal/pg"
)

// RowCounts are numbers of heap tuples that were written.
type RowCounts struct{ Inserted, Updated, Deleted int64 }

// RowsOf counts the tuples that a record writes in the file of its first block reference. The removal of a speculative
// tuple cancels its insertion.
func RowsOf(rec *wal.Record) (n RowCounts) {
	if len(rec.Blocks) == 0 {
		return n
	}
	op := rec.Info & heapOpMask
	switch {
	case rec.Rmgr == wal.RmHeap2 && op == heap2MultiInsert && len(rec.Main) >= multiInsertSize:
		n.Inserted = int64(binary.LittleEndian.Uint16(rec.Main[2:]))
	case rec.Rmgr != wal.RmHeap:
	case op == heapInsert:
		n.Inserted = 1
	case op == heapUpdate, op == heapHotUpdate:
		n.Updated = 1
	case op == heapDelete && len(rec.Main) >= heapDeleteSize && rec.Main[7]&deleteIsSuper != 0:
		n.Inserted = -1
	case op == heapDelete:
		n.Deleted = 1
	}
	return n
}

// InsertedClass returns the OID, relpersistence and relkind of the relation whose row a record of pg_class inserts. The
// OID is 0 if it cannot tell.
func InsertedClass(rec *wal.Record) (rel pg.Oid, persistence, kind byte) {
	b := rec.Block(0)
	if rec.Rmgr != wal.RmHeap || rec.Info&heapOpMask != heapInsert || b == nil {
		return 0, 0, 0
	}
	// The data is xl_heap_header, which ends with t_hoff, and then the tuple without its fixed header.
	const header, fixed = 5, 23
	var row []byte
	if len(b.Data) > header {
		if at := header + int(b.Data[header-1]) - fixed; at >= header && at < len(b.Data) {
			row = b.Data[at:]
		}
	} else if b.HasImage {
		row = tupleOf(rec.Main, b, &Changes{})
	}
	relpersistence := 114
	if rec.Major >= 18 { // which added relallfrozen
		relpersistence += 4
	}
	relkind := relpersistence + 1
	if len(row) <= relkind {
		return 0, 0, 0
	}
	return binary.LittleEndian.Uint32(row), row[relpersistence], row[relkind]
}

// NewTupleBytes returns bytes that include the values that a heap insertion wrote or an update changed, or nil.
func NewTupleBytes(rec *wal.Record) []byte {
	const newOffset = 12 // in xl_heap_update
	switch b := rec.Block(0); {
	case b == nil || rec.Rmgr != wal.RmHeap:
		return nil
	case len(b.Data) > 0 || !b.HasImage:
		return b.Data
	case rec.Info&heapOpMask == heapInsert:
		return tupleOf(rec.Main, b, &Changes{})
	default:
		return tupleOf(rec.Main[min(newOffset, len(rec.Main)):], b, &Changes{})
	}
}

// CreatedFile returns the file whose main fork a record creates.
func CreatedFile(rec *wal.Record) (file pg.RelFileLocator, ok bool) {
	if rec.Rmgr != wal.RmStorage || rec.Op() != smgrCreate {
		return file, false
	}
	r := bodyReader{b: rec.Main}
	file, fork := r.relFileLocator(), r.u32()
	return file, !r.short && fork == uint32(pg.MainFork)
}

// IsHintImage reports whether a record is a page image that was logged for hint bits.
func IsHintImage(rec *wal.Record) bool { return rec.Rmgr == wal.RmXLOG && rec.Op() == xlogFPIForHint }

// TransactionalMessage decodes an xl_logical_message that belongs to a transaction. The results alias the record.
func TransactionalMessage(rec *wal.Record) (prefix, content []byte, ok bool) {
	const transactional, header = 4, 24 // the prefix, a zero byte and the content follow the header
	if rec.Rmgr != wal.RmLogicalMessage || rec.Op() != 0 || rec.XID == 0 || len(rec.Main) < header || rec.Main[transactional] == 0 {
		return nil, nil, false
	}
	return bytes.Cut(rec.Main[header:], []byte{0})
}

// Completion is the content of a commit or abort record.
type Completion struct {
	TransactionEnd
	Subtransactions []pg.TransactionID // those that end with it
	DropsFiles      bool
	Invalidates     bool     // it carries cache invalidations, so it changed a system catalog
	Database        pg.Oid   // set if Invalidates is
	Relations       []pg.Oid // of Database, ascending: those whose relcache entries it invalidates
}

// Decode reuses o for the transaction that a record ends. It returns false for other records and malformed ones.
func (o *Completion) Decode(rec *wal.Record) bool {
	if rec.Rmgr != wal.RmTransaction {
		return false
	}
	switch rec.Info & xactOpMask {
	case xactCommit, xactCommitPrep, xactAbort, xactAbortPrep:
	default:
		return false
	}
	e, err := decodeXactEnd(rec)
	if err != nil {
		return false
	}
	o.TransactionEnd = TransactionEnd{Commit: e.commit, XID: e.xid, Time: e.time, Origin: rec.Origin}
	o.DropsFiles, o.Invalidates, o.Database = len(e.rels) > 0, len(e.invalidations) > 0, e.db
	o.Subtransactions, o.Relations = o.Subtransactions[:0], o.Relations[:0]
	for i := range e.subxacts.len() {
		o.Subtransactions = append(o.Subtransactions, e.subxacts.at(i))
	}
	if !o.Invalidates {
		return true
	}
	const relcache = -2 // SHAREDINVALRELCACHE_ID
	for m := range slices.Chunk(e.invalidations, 16) {
		db, rel := binary.LittleEndian.Uint32(m[4:]), binary.LittleEndian.Uint32(m[8:])
		if int8(m[0]) == relcache && db == e.db && rel != 0 {
			o.Relations = append(o.Relations, rel)
		}
	}
	slices.Sort(o.Relations)
	o.Relations = slices.Compact(o.Relations)
	return true
}

// OldestActive returns the oldest transaction that was running or prepared when an online checkpoint began, and 0 for
// other records.
func OldestActive(rec *wal.Record) pg.TransactionID {
	if rec.Rmgr != wal.RmXLOG || rec.Op() != xlogCheckpointOnline {
		return 0
	}
	cp, err := pg.DecodeCheckPoint(rec.Major, rec.Main)
	if err != nil {
		return 0
	}
	return cp.OldestActiveXID
}
