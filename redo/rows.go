package redo

import (
	"everpage/wal"
	"everpage/wal/pg"
)

// EndOf returns the transaction that a record ends, and its subtransactions. ok is false for all other records.
func EndOf(rec *wal.Record) (end TransactionEnd, subxacts []pg.TransactionID, ok bool, err error) {
	if rec.Rmgr != wal.RmTransaction {
		return end, nil, false, nil
	}
	switch rec.Info & xactOpMask {
	case xactCommit, xactCommitPrep, xactAbort, xactAbortPrep:
	default:
		return end, nil, false, nil
	}
	e, err := decodeXactEnd(rec)
	for i := range e.subxacts.len() {
		subxacts = append(subxacts, e.subxacts.at(i))
	}
	return TransactionEnd{Commit: e.commit, XID: e.xid, Time: e.time, Origin: rec.Origin}, subxacts, true, err
}

// ChangesRows reports whether a record may add, change or remove rows of a table. Most others are cleanup, which even a
// reading transaction may perform.
func ChangesRows(rec *wal.Record) bool {
	switch rec.Rmgr {
	case wal.RmHeap:
		op := rec.Info & heapOpMask
		return op != heapLock && op != heapInplace
	case wal.RmHeap2:
		return rec.Info&heapOpMask == heap2MultiInsert
	case wal.RmSequence, wal.RmGeneric:
		return true
	}
	return rec.Rmgr >= wal.FirstCustomRmgr
}
