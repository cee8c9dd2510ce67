package verify_test

import (
	"strings"
	"testing"

	"everpage/chunk/verify"
	"everpage/wal"
)

// A record whose kind is known may still be of a form that is not, and be the first one of its kind that is.
func TestUnknownFormOfAKnownRecord(t *testing.T) {
	files := tpcb(t)
	n := 0
	report := run(t, verify.Options{Base: files.Base, WAL: files.WAL, Strip: true, FaultRecord: func(rec *wal.Record) {
		if rec.Rmgr != wal.RmHeap || rec.Info&0x70 != 0x00 {
			return
		}
		if n++; n == 5 || n == 6 {
			rec.Main = rec.Main[:1]
		}
	}})
	if report.OK() || len(report.Unknown) != 1 || !strings.Contains(report.Unknown[0], "Heap/INSERT") {
		t.Errorf("of %d inserts two were not understood: %q", n, report.Unknown)
	}
}
