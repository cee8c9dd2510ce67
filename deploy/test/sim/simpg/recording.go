package simpg

import (
	"crypto/subtle"
	"sort"

	"github.com/minio/minlz"

	"everpage/wal"
	"everpage/wal/pg"
)

// This file defines what is recorded. Fields are exported for encoding/gob.

const (
	major       pg.Major        = 15
	segmentSize wal.SegmentSize = 1 << 20
)

// Recording is what a real server did. It is immutable, and any number of servers may play it.
type Recording struct {
	Answers  map[string]result // by the text of the query
	Settings map[string]string
	Control  pg.ControlFile    // as of step 0
	Files    map[string][]byte // those of a base backup of step 0, except for relations
	Forks    []*fork
	Steps    []step
	Ends     []pg.LSN // where the records of all steps ended on the real server
}

// Transactions returns the number of commits that a history can have.
func (r *Recording) Transactions() int { return len(r.Steps) - 1 }

// result is the answer to a query.
type result struct {
	Columns int
	Rows    [][]string
}

// null stands for NULL in a result. No text can contain it.
const null = "\x00"

type step struct {
	Records [][]byte // the last one commits XID
	XID     pg.TransactionID
	Changed []Page // of the workload's relations
}

// Page identifies a page.
type Page struct {
	Fork  pg.RelFork
	Block pg.BlockNumber
}

// fork is the history of a main fork or a visibility map.
type fork struct {
	ID       pg.RelFork
	Name     string // of its relation
	Path     string
	Index    bool
	Workload bool // it is the main fork of one of the workload's relations
	Sizes    []size
	Pages    map[pg.BlockNumber][]version
}

// size applies from a step on.
type size struct {
	Step   int
	Exists bool
	Blocks uint32
}

// version is the content of a page from a step on. Every chainLength-th version is compressed whole. The others are
// compressed after an XOR with the previous one.
type version struct {
	Step   int
	Packed []byte
}

const chainLength = 16

func (f *fork) sizeAt(step int) size {
	n := sort.Search(len(f.Sizes), func(i int) bool { return f.Sizes[i].Step > step })
	if n == 0 {
		return size{}
	}
	return f.Sizes[n-1]
}

// addVersion appends a version. previous is the content of the last one.
func (f *fork) addVersion(step int, block pg.BlockNumber, previous, page []byte) error {
	if len(f.Pages[block])%chainLength != 0 {
		difference := make([]byte, pg.BlockSize)
		subtle.XORBytes(difference, previous, page)
		page = difference
	}
	packed, err := minlz.Encode(nil, page, minlz.LevelFastest)
	if err != nil {
		return err
	}
	f.Pages[block] = append(f.Pages[block], version{step, append([]byte(nil), packed...)}) // without spare capacity
	return nil
}

// pageAt returns a copy of the real server's page after a step.
func (f *fork) pageAt(step int, block pg.BlockNumber) (pg.Page, error) {
	versions := f.Pages[block]
	n := sort.Search(len(versions), func(i int) bool { return versions[i].Step > step })
	whole := max(n-1, 0) / chainLength * chainLength
	page := make(pg.Page, pg.BlockSize)
	buffer := make([]byte, pg.BlockSize)
	for _, v := range versions[whole:n] {
		unpacked, err := minlz.Decode(buffer, v.Packed)
		if err != nil {
			return nil, err
		}
		subtle.XORBytes(page, page, unpacked)
	}
	return page, nil
}
