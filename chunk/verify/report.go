package verify

import (
	"fmt"

	"everpage/wal/pg"
)

// Report is the result of a verification.
type Report struct {
	Major     pg.Major `json:"major"`
	Start     pg.LSN   `json:"start"`
	End       pg.LSN   `json:"end"`
	EndReason string   `json:"end_reason"` // why the WAL ends there
	Records   uint64   `json:"records"`

	Types map[string]*TypeReport `json:"types"` // by resource manager and record type
	Forms map[string]*TypeReport `json:"forms"` // by redo.RareForm; also counted in Types

	Compared   uint64     `json:"compared"` // pages produced by redo that equal the primary's after-image
	Mismatches uint64     `json:"mismatches"`
	Found      []Mismatch `json:"found"` // the first 50 mismatches

	VMCompared uint64 `json:"vm_compared"`
	VMMissing  uint64 `json:"vm_missing"` // visibility bits that only the primary has, which is safe

	Unknown       []string `json:"unknown"`         // record types that redo cannot handle
	Damaged       uint64   `json:"damaged"`         // comparisons skipped because the page is damaged
	DamagedInBase []string `json:"damaged_in_base"` // pages that are still damaged at the first consistent LSN
	Violations    []string `json:"violations"`      // broken invariants of the store

	Final  *FinalReport   `json:"final,omitempty"`
	Stops  []*FinalReport `json:"stops,omitempty"`  // of Options.Stops
	Digest string         `json:"digest,omitempty"` // see Digest

	found func(m Mismatch)
}

// TypeReport counts one record type, or one rare form of it.
type TypeReport struct {
	Records    uint64 `json:"records"`
	Pages      uint64 `json:"pages"` // compared and equal
	Mismatches uint64 `json:"mismatches"`
	// Stops counts the directories of Options.Stops and Options.Final with such a record since the previous one. The
	// record's effects on metadata were compared there.
	Stops uint64 `json:"stops,omitempty"`

	fresh   bool // a record was seen since the last stop
	unknown bool // already listed in Report.Unknown
}

func (t *TypeReport) count() {
	t.Records++
	t.fresh = true
}

// Mismatch is a difference between Everpage ("ours") and PostgreSQL ("theirs").
type Mismatch struct {
	LSN    pg.LSN `json:"lsn"`
	Record string `json:"record"`
	Page   string `json:"page"`
	Offset int    `json:"offset"` // of the first byte that differs
	Ours   string `json:"ours"`   // bytes from there on, hexadecimal
	Theirs string `json:"theirs"`
	Text   string `json:"text,omitempty"`

	form string // redo.RareForm of the record
}

// FinalReport summarizes the comparison with a stopped data directory.
type FinalReport struct {
	Pages     uint64            `json:"pages"`     // compared
	Identical uint64            `json:"identical"` // byte for byte; visibility map pages without their header
	Tolerated map[string]uint64 `json:"tolerated"` // differences that WAL does not define, by kind
	Objects   uint64            `json:"objects"`   // SLRU segments and metadata objects compared
}

// maxFound bounds the lists of a report.
const maxFound = 50

// OK reports whether there were no mismatches, violations, unknown records or damaged pages.
func (r *Report) OK() bool {
	return r.Mismatches == 0 && len(r.Violations) == 0 && len(r.Unknown) == 0 && r.Damaged == 0 && len(r.DamagedInBase) == 0
}

func (r *Report) of(record string) *TypeReport { return entryOf(r.Types, record) }

func entryOf(all map[string]*TypeReport, name string) *TypeReport {
	t := all[name]
	if t == nil {
		t = &TypeReport{}
		all[name] = t
	}
	return t
}

func (r *Report) mismatch(m Mismatch) {
	r.Mismatches++
	if t := r.Types[m.Record]; t != nil {
		t.Mismatches++
	}
	if t := r.Forms[m.form]; t != nil {
		t.Mismatches++
	}
	if r.found != nil {
		r.found(m)
	}
	if len(r.Found) < maxFound {
		r.Found = append(r.Found, m)
	}
}

func (r *Report) unknown(text string) {
	if len(r.Unknown) < maxFound {
		r.Unknown = append(r.Unknown, text)
	}
}

func (r *Report) violation(text string) {
	if len(r.Violations) < maxFound {
		r.Violations = append(r.Violations, text)
	}
}

// firstBytes formats up to 16 bytes at an offset in hexadecimal.
func firstBytes(p []byte, at int) string {
	return fmt.Sprintf("%x", p[at:min(len(p), at+16)])
}
