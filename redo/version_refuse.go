//go:build refuse

package redo

import (
	"errors"
	"strings"

	"everpage/wal"
)

// Version simulates an older release that does not support some records.
const Version = 0

// RefusedRecords and RefusedPages list record types to treat as unsupported, by their comma-separated pg_waldump names:
// Heap/DELETE,Storage/TRUNCATE. Those in RefusedPages fail only when a page is reconstructed.
var RefusedRecords, RefusedPages string

var errRefused = errors.New("this release does not know the record")

func refuses(list string, rmgr wal.Rmgr, name string) error {
	for item := range strings.SplitSeq(list, ",") {
		if item == rmgr.String()+"/"+name {
			return errRefused
		}
	}
	return nil
}

func refused(rec *wal.Record) error {
	return refuses(RefusedRecords, rec.Rmgr, RecordName(rec.Major, rec.Rmgr, rec.Info))
}

func refusedDelta(d *Delta) error {
	return refuses(RefusedPages, d.Rmgr, RecordName(d.Major, d.Rmgr, d.Info))
}
