package heap

import (
	"fmt"

	"everpage/wal/pg"
)

// XactStatus is the status of a transaction in pg_xact (clog.h).
type XactStatus uint8

// The values of XactStatus.
const (
	InProgress XactStatus = iota // or prepared, or lost in a crash
	Committed
	Aborted
	SubCommitted
)

// StatusOf returns the status of a transaction from the page of pg_xact that holds it, or from its whole segment.
func StatusOf(pages []byte, xid pg.TransactionID) XactStatus {
	i := xid % uint32(4*len(pages))
	return XactStatus(pages[i/4] >> (2 * (i % 4)) & 3)
}

// LockedOnly reports whether xmax, if it is valid, only locked the tuple (HEAP_XMAX_IS_LOCKED_ONLY).
func (t Tuple) LockedOnly() bool {
	m := t.Infomask()
	return m&XmaxLockOnly != 0 || m&(XmaxIsMulti|LockMask) == XmaxExclLock
}

// Inserted reports whether the tuple's insertion committed. It calls committed unless a hint bit has the answer.
//
// A tuple that is Inserted and not Deleted is visible to a session that starts while no other transaction runs
// (HeapTupleSatisfiesMVCC).
func (t Tuple) Inserted(committed func(pg.TransactionID) (bool, error)) (bool, error) {
	switch t.Infomask() & XminFrozen {
	case XminInvalid:
		return false, nil
	case 0:
		return committed(t.Xmin())
	}
	return true, nil
}

// Deleted reports whether a deletion or update of the tuple committed. It fails if the updater is a member of a
// multixact; Snapshot.Visible in package pageapi/mvcc resolves those.
func (t Tuple) Deleted(committed func(pg.TransactionID) (bool, error)) (bool, error) {
	switch m := t.Infomask(); {
	case m&XmaxInvalid != 0, t.LockedOnly():
		return false, nil
	case m&XmaxIsMulti != 0:
		return false, fmt.Errorf("cannot determine whether the row is visible: it was changed while other transactions "+
			"held locks on it (multixact %d)", t.Xmax())
	case m&XmaxCommitted != 0:
		return true, nil
	}
	return committed(t.Xmax())
}

// SetHints sets the hint bits for transactions that committed or aborted (SetHintBits). Multixacts and locks get none.
// It calls status only for transactions that have no hint yet.
func (t Tuple) SetHints(status func(pg.TransactionID) XactStatus) {
	hint := func(xid pg.TransactionID, committed, aborted uint16) uint16 {
		if xid < pg.FirstNormalXID {
			return 0
		}
		return [4]uint16{Committed: committed, Aborted: aborted}[status(xid)]
	}
	m := t.Infomask()
	if m&(XminFrozen|Moved) == 0 {
		m |= hint(t.Xmin(), XminCommitted, XminInvalid)
	}
	if m&XminCommitted != 0 && m&(XmaxCommitted|XmaxInvalid|XmaxIsMulti) == 0 && !t.LockedOnly() {
		m |= hint(t.Xmax(), XmaxCommitted, XmaxInvalid)
	}
	t.SetInfomask(m)
}
