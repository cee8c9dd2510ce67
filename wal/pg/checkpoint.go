package pg

import (
	"encoding/binary"
	"fmt"
)

// Offsets in the CheckPoint struct (pg_control.h). From 17 on wal_level stands where older majors have padding. The fields behind it are in three parts, each
// of which moved as a whole in 19.
const (
	offCPRedo            = 0
	offCPTimeline        = 8
	offCPPrevTimeline    = 12
	offCPFullPageWrites  = 16
	offCPWALLevel        = 20
	offCPLogicalDecoding = 24 // 19

	// From checkPointLayout.next on.
	offCPNextXID         = 0
	offCPNextOid         = 8
	offCPNextMulti       = 12
	offCPNextMultiOffset = 16

	// From checkPointLayout.oldest on.
	offCPOldestXID     = 0
	offCPOldestXIDDB   = 4
	offCPOldestMulti   = 8
	offCPOldestMultiDB = 12

	// From checkPointLayout.time on.
	offCPTime            = 0
	offCPOldestCommitTs  = 8
	offCPNewestCommitTs  = 12
	offCPOldestActiveXID = 16
)

type checkPointLayout struct{ next, oldest, time, size int }

func (m Major) checkPoint() checkPointLayout {
	if m >= 19 {
		return checkPointLayout{next: 32, oldest: 56, time: 72, size: 96}
	}
	return checkPointLayout{next: 24, oldest: 44, time: 64, size: 88}
}

// CheckPointSize returns the size in bytes of this major's CheckPoint struct, in a checkpoint record and in pg_control.
func (m Major) CheckPointSize() int { return m.checkPoint().size }

// Values of wal_level (xlog.h's WalLevel), as stored in pg_control and WAL.
const (
	WALLevelMinimal int32 = 0
	WALLevelReplica int32 = 1
	WALLevelLogical int32 = 2
)

// CheckPoint is the body of a checkpoint record, of which pg_control keeps a copy.
type CheckPoint struct {
	Redo           LSN // where redo starts
	Timeline       TimelineID
	PrevTimeline   TimelineID // the one before, if the record begins a timeline; equal to Timeline otherwise
	FullPageWrites bool
	WALLevel       int32 // 17 and later; 0 before
	// LogicalDecoding reports whether the WAL supports logical decoding, regardless of wal_level (19 and later).
	LogicalDecoding bool

	NextXID         FullTransactionID
	NextOid         Oid
	NextMulti       MultiXactID
	NextMultiOffset uint64 // 32 bits wide before 19
	OldestXID       TransactionID
	OldestXIDDB     Oid
	OldestMulti     MultiXactID
	OldestMultiDB   Oid
	Time            int64 // seconds since 1970
	OldestCommitTs  TransactionID
	NewestCommitTs  TransactionID
	OldestActiveXID TransactionID // 0 in a shutdown checkpoint
}

// DecodeCheckPoint reads the CheckPoint struct at the start of b. Trailing bytes are ignored.
func DecodeCheckPoint(major Major, b []byte) (CheckPoint, error) {
	if major < MajorFirst || major > MajorLast {
		return CheckPoint{}, fmt.Errorf("checkpoint of unsupported PostgreSQL %d: supported versions are %s", major, MajorRange())
	}
	at := major.checkPoint()
	if len(b) < at.size {
		return CheckPoint{}, fmt.Errorf("checkpoint has %d bytes, expected %d: the record or pg_control is truncated", len(b), at.size)
	}
	le := binary.LittleEndian
	next, oldest, times := b[at.next:], b[at.oldest:], b[at.time:]
	c := CheckPoint{
		Redo:            LSN(le.Uint64(b[offCPRedo:])),
		Timeline:        le.Uint32(b[offCPTimeline:]),
		PrevTimeline:    le.Uint32(b[offCPPrevTimeline:]),
		FullPageWrites:  b[offCPFullPageWrites] != 0,
		NextXID:         FullTransactionID(le.Uint64(next[offCPNextXID:])),
		NextOid:         le.Uint32(next[offCPNextOid:]),
		NextMulti:       le.Uint32(next[offCPNextMulti:]),
		NextMultiOffset: uint64(le.Uint32(next[offCPNextMultiOffset:])),
		OldestXID:       le.Uint32(oldest[offCPOldestXID:]),
		OldestXIDDB:     le.Uint32(oldest[offCPOldestXIDDB:]),
		OldestMulti:     le.Uint32(oldest[offCPOldestMulti:]),
		OldestMultiDB:   le.Uint32(oldest[offCPOldestMultiDB:]),
		Time:            int64(le.Uint64(times[offCPTime:])),
		OldestCommitTs:  le.Uint32(times[offCPOldestCommitTs:]),
		NewestCommitTs:  le.Uint32(times[offCPNewestCommitTs:]),
		OldestActiveXID: le.Uint32(times[offCPOldestActiveXID:]),
	}
	if major >= 17 {
		c.WALLevel = int32(le.Uint32(b[offCPWALLevel:]))
	}
	if major >= 19 {
		c.LogicalDecoding = b[offCPLogicalDecoding] != 0
		c.NextMultiOffset = le.Uint64(next[offCPNextMultiOffset:])
	}
	return c, nil
}

// Append appends CheckPointSize bytes to b, in the layout of the given major version with zeroed padding.
func (c *CheckPoint) Append(major Major, b []byte) []byte {
	at := major.checkPoint()
	start := len(b)
	b = append(b, make([]byte, at.size)...)
	s := b[start:]
	le := binary.LittleEndian
	le.PutUint64(s[offCPRedo:], uint64(c.Redo))
	le.PutUint32(s[offCPTimeline:], c.Timeline)
	le.PutUint32(s[offCPPrevTimeline:], c.PrevTimeline)
	putBool(s, offCPFullPageWrites, c.FullPageWrites)
	if major >= 17 {
		le.PutUint32(s[offCPWALLevel:], uint32(c.WALLevel))
	}
	next, oldest, times := s[at.next:], s[at.oldest:], s[at.time:]
	le.PutUint64(next[offCPNextXID:], uint64(c.NextXID))
	le.PutUint32(next[offCPNextOid:], c.NextOid)
	le.PutUint32(next[offCPNextMulti:], c.NextMulti)
	if major >= 19 {
		putBool(s, offCPLogicalDecoding, c.LogicalDecoding)
		le.PutUint64(next[offCPNextMultiOffset:], c.NextMultiOffset)
	} else {
		le.PutUint32(next[offCPNextMultiOffset:], uint32(c.NextMultiOffset))
	}
	le.PutUint32(oldest[offCPOldestXID:], c.OldestXID)
	le.PutUint32(oldest[offCPOldestXIDDB:], c.OldestXIDDB)
	le.PutUint32(oldest[offCPOldestMulti:], c.OldestMulti)
	le.PutUint32(oldest[offCPOldestMultiDB:], c.OldestMultiDB)
	le.PutUint64(times[offCPTime:], uint64(c.Time))
	le.PutUint32(times[offCPOldestCommitTs:], c.OldestCommitTs)
	le.PutUint32(times[offCPNewestCommitTs:], c.NewestCommitTs)
	le.PutUint32(times[offCPOldestActiveXID:], c.OldestActiveXID)
	return b
}

// Encode is like Append, but returns a new slice.
func (c *CheckPoint) Encode(major Major) []byte { return c.Append(major, nil) }
