package changelist

import (
	"bytes"
	"cmp"
	"compress/flate"
	"context"
	"encoding/base32"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"maps"
	"slices"
	"strings"

	"everpage/cmd/rows/change/rowchange"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// This file encodes a set of transactions, its members, as a code that fits on a command line even if there are
// thousands. codeOf makes a code, and Code.XIDs expands it. Both read every commit from the first member to the last.
// Later releases must read the codes of this one, so the classes and their order must not change.

// Code names a set of transactions in a few characters, as the value of --episode. It depends only on the commits from the
// first member to the last, and not on what is routine, so it keeps its meaning in later histories and releases.
//
// The commits of that span are sorted by class, which is their files and kinds of write, and then by LSN. Members are then
// mostly adjacent, and the code has the lengths of the alternating runs of other commits and of members.
//
// For example, a job's deletes (D) alternate with the application's inserts (i) as D i i D i D. If the span sorts as i
// i i D D D, the runs are 3 and 3, and there would still be two for a job of any length.
type Code struct {
	from, to pg.LSN   // the start of the first member's commit record, and the end of the last one's
	runs     []uint64 // other commits, members, other commits, and so on; the first may be 0
	checksum uint32   // of the members' IDs

	Exactness Exactness
}

// The versions of a code.
const (
	plainCode      = 1
	compressedCode = 2 // the varints are compressed with DEFLATE

	inexactBit = 0x80 // is added to either
)

const (
	// maxPlainBytes is the size of the varints up to which a code fits on a line. Members that alternate with other commits
	// of their class take two runs each, and Linux limits an argument to 128 KiB.
	maxPlainBytes = 64
	// maxInflatedBytes bounds the memory for reading a code. It allows for millions of runs.
	maxInflatedBytes = 16 << 20
)

// codeEncoding omits i, l, o and u, as Crockford's base 32 does.
var codeEncoding = base32.NewEncoding("0123456789abcdefghjkmnpqrstvwxyz").WithPadding(base32.NoPadding)

// String encodes, in base 32: the version, the members' checksum, varints for the span's start, its length and the
// runs, and 16 bits of a CRC of all that.
func (c Code) String() string {
	var varints []byte
	for _, n := range append([]uint64{uint64(c.from), uint64(c.to - c.from)}, c.runs...) {
		varints = binary.AppendUvarint(varints, n)
	}
	var flags byte
	if c.Exactness == Inexact {
		flags = inexactBit
	}
	if len(varints) > maxPlainBytes && len(varints) <= maxInflatedBytes {
		if compressed := deflate(varints); len(compressed) < len(varints) {
			return sealCode(compressedCode|flags, c.checksum, compressed)
		}
	}
	return sealCode(plainCode|flags, c.checksum, varints)
}

// sealCode puts a body between the header and the CRC, and encodes them.
func sealCode(version byte, checksum uint32, body []byte) string {
	b := binary.BigEndian.AppendUint32([]byte{version}, checksum)
	b = append(b, body...)
	return codeEncoding.EncodeToString(binary.BigEndian.AppendUint16(b, uint16(crc32.ChecksumIEEE(b))))
}

// deflate cannot fail, since the level is valid and the output is in memory.
func deflate(data []byte) []byte {
	var out bytes.Buffer
	w, _ := flate.NewWriter(&out, flate.DefaultCompression)
	w.Write(data)
	w.Close()
	return out.Bytes()
}

// varintsOf returns the varints in the body of a code.
func varintsOf(version byte, body []byte) (_ []byte, ok bool) {
	switch version {
	case plainCode:
		return body, true
	case compressedCode:
		varints, err := io.ReadAll(io.LimitReader(flate.NewReader(bytes.NewReader(body)), maxInflatedBytes+1))
		return varints, err == nil && len(varints) <= maxInflatedBytes
	}
	return nil, false
}

// ParseCode is the inverse of Code.String. It detects mistyped and truncated codes.
func ParseCode(text string) (Code, error) {
	const header, trailer = 5, 2
	invalid := errors.New(`it is not the complete code that "everpage changes" printed`)
	text = strings.ToLower(strings.TrimSpace(text))
	b, err := codeEncoding.DecodeString(text)
	if err != nil || len(b) < header+trailer {
		return Code{}, invalid
	}
	version := b[0]
	checksum := binary.BigEndian.Uint32(b[1:])
	body := b[header : len(b)-trailer]
	// This checks the CRC. The body is not compressed again, since another release of Go may compress differently.
	if sealCode(version, checksum, body) != text {
		return Code{}, invalid
	}
	varints, ok := varintsOf(version&^inexactBit, body)
	if !ok {
		return Code{}, invalid
	}
	var numbers []uint64
	for rest := varints; len(rest) > 0; {
		n, size := binary.Uvarint(rest)
		if size <= 0 {
			return Code{}, invalid
		}
		numbers = append(numbers, n)
		rest = rest[size:]
	}
	if len(numbers) < 4 {
		return Code{}, invalid
	}
	c := Code{from: pg.LSN(numbers[0]), to: pg.LSN(numbers[0] + numbers[1]), runs: numbers[2:], checksum: checksum}
	if version&inexactBit != 0 {
		c.Exactness = Inexact
	}
	if c.to <= c.from {
		return Code{}, invalid
	}
	return c, nil
}

// End returns the end of the last member's commit record.
func (c Code) End() pg.LSN { return c.to }

// class is the commits of a span that wrote alike.
type class struct {
	key   string // a byte for DDL, large or small, followed by the result of appendFiles
	count uint64
	ranks []uint64 // the positions of the members within the class; only codeOf sets them
	next  uint64   // the position of its next commit in the sorted span
}

// sortClasses orders the classes, and sets the position at which each begins. DDL comes first, then large and then
// small transactions. Within each group, the classes that occur once come first, since those of an application repeat.
func sortClasses(classes map[string]*class) []*class {
	list := slices.SortedFunc(maps.Values(classes), func(a, b *class) int {
		return cmp.Or(cmp.Compare(a.key[0], b.key[0]), cmp.Compare(min(a.count, 2), min(b.count, 2)), cmp.Compare(a.key, b.key))
	})
	var position uint64
	for _, c := range list {
		c.next = position
		position += c.count
	}
	return list
}

// appendFiles appends a key that is equal for commits with the same kinds of write to the same files.
func appendFiles(b []byte, files []pageapi.FileWrites) []byte {
	for _, f := range slices.Backward(files) {
		b = append(b, byte(f.Kinds))
		b = binary.BigEndian.AppendUint32(b, f.File.DB)
		b = binary.BigEndian.AppendUint32(b, f.File.Rel)
	}
	return b
}

// classify calls fn for each commit of the span with its class, which it adds to classes if it is new.
func (c Code) classify(ctx context.Context, pages *pageapi.Client, branch uint32, classes map[string]*class, fn func(pageapi.Commit, *class)) error {
	const ddl, large, small = 0, 1, 2
	end := pageapi.Position{Branch: branch, LSN: c.to}
	notes, err := pages.Notable(ctx, end, c.from, MinRows)
	if err != nil {
		return err
	}
	noted := map[pg.LSN]bool{}
	for _, note := range notes.Transactions {
		noted[note.End] = true
	}
	var key []byte
	_, err = pages.Writes(ctx, end, c.from, func(w pageapi.CommitWrites) error {
		key = appendFiles(append(key[:0], small), w.Files)
		if w.DDL {
			key[0] = ddl
		} else if noted[w.End] {
			key[0] = large
		}
		if classes[string(key)] == nil {
			classes[string(key)] = &class{key: string(key)}
		}
		fn(w.Commit, classes[string(key)])
		return nil
	})
	return err
}

func addToChecksum(sum uint32, xid pg.TransactionID) uint32 {
	return crc32.Update(sum, crc32.IEEETable, binary.BigEndian.AppendUint32(nil, xid))
}

// codeOf encodes a set. ok is false if an older release ingested a member.
func codeOf(ctx context.Context, pages *pageapi.Client, set *rowchange.Set) (code Code, ok bool, _ error) {
	code = Code{from: set.First().Start, to: set.Last().End}
	classes := map[string]*class{}
	rest := set.Transactions
	err := code.classify(ctx, pages, set.Branch, classes, func(commit pageapi.Commit, c *class) {
		if len(rest) > 0 && rest[0].End == commit.End {
			rest = rest[1:]
			c.ranks = append(c.ranks, c.count)
			code.checksum = addToChecksum(code.checksum, commit.XID)
		}
		c.count++
	})
	// An older node does not know the request.
	if pageapi.CodeOf(err) == pageapi.Invalid {
		return code, false, nil
	}
	var covered uint64 // the sum of the runs so far
	for _, c := range sortClasses(classes) {
		for _, rank := range c.ranks {
			position := c.next + rank
			if position > covered || len(code.runs) == 0 {
				code.runs = append(code.runs, position-covered, 0)
			}
			code.runs[len(code.runs)-1]++
			covered = position + 1
		}
	}
	return code, len(rest) == 0, err
}

// XIDs returns the members in commit order. It fails unless they are the ones that were encoded.
//
// The first pass counts the classes, which tells where each begins in the sorted span. The second gives each commit its
// position there. It is a member if that falls into a run with an odd index.
func (c Code) XIDs(ctx context.Context, pages *pageapi.Client, branch uint32) (xids []pg.TransactionID, _ error) {
	classes := map[string]*class{}
	if err := c.classify(ctx, pages, branch, classes, func(_ pageapi.Commit, of *class) { of.count++ }); err != nil {
		return nil, err
	}
	sortClasses(classes)
	ends := slices.Clone(c.runs)
	for i := 1; i < len(ends); i++ {
		ends[i] += ends[i-1]
	}
	var checksum uint32
	err := c.classify(ctx, pages, branch, classes, func(commit pageapi.Commit, of *class) {
		of.next++
		if run, _ := slices.BinarySearch(ends, of.next); run%2 == 1 {
			xids = append(xids, commit.XID)
			checksum = addToChecksum(checksum, commit.XID)
		}
	})
	if err == nil && (len(xids) == 0 || checksum != c.checksum) {
		return nil, ErrOtherHistory
	}
	return xids, err
}

// ErrOtherHistory is the error for a code that was printed for another history.
var ErrOtherHistory = pageapi.Errorf(pageapi.NotFound,
	`this history does not have the transactions of --episode; check --source and --branch, or run "everpage changes" again`)
