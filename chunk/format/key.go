// Package format is how the page store lays out what it keeps: keys, sealed values, images, and packs of several versions.
package format

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math/bits"

	"github.com/cockroachdb/pebble/v2"

	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// Every key of the store is class · branch · shard · four numbers and a byte that the class defines · ~LSN (pack.go: and a tail, if the pair
// holds several versions), all big-endian and of fixed width, so that
// byte order is the order of (class, branch, shard, object) and, within an object, newest first. Only pages have a shard: all that a shard keeps of a
// branch is one range of keys. It is 0 elsewhere.
const (
	PrefixLen = 1 + 4 + 2 + 4 + 4 + 4 + 1 + 4
	KeyLen    = PrefixLen + 8
)

// Classes of key. The numbers are part of the store's format.
const (
	ClassPage     = 1  // shard, tablespace, database, relation, fork, block
	ClassSize     = 2  // tablespace, database, relation, fork; an SLRU segment is tablespace 0, database = SLRU, relation = segment
	ClassMeta     = 3  // kind, ID[0], ID[1]
	ClassCommit   = 4  // all commits and aborts of a branch, by LSN
	ClassXID      = 5  // transaction ID / XIDsTogether
	ClassRestore  = 6  // hash of the restore point's name
	ClassDamage   = 7  // as ClassPage, without the shard: where damage to a page begins
	ClassCopy     = 8  // tablespace, database: as whose copies other databases were made
	ClassProgress = 9  // the branch itself; LSN 0
	ClassCoverage = 10 // what the store has of the branch: its default, of a shard, of a chunk; LSN 0. See CoverKey
	ClassEnd      = 11
)

// Prefix is a key without its LSN: it names an object.
type Prefix [PrefixLen]byte

// MakePrefix puts a prefix together: a, b, c, d and e are what the class defines.
func MakePrefix(class uint8, branch, a, b, c uint32, d uint8, e uint32) (p Prefix) {
	p[0] = class
	binary.BigEndian.PutUint32(p[1:], branch)
	binary.BigEndian.PutUint32(p[7:], a)
	binary.BigEndian.PutUint32(p[11:], b)
	binary.BigEndian.PutUint32(p[15:], c)
	p[19] = d
	binary.BigEndian.PutUint32(p[20:], e)
	return p
}

// ShardRange is where the pages of a branch's shard lie.
func ShardRange(branch uint32, shard placement.Shard) (lo, hi Prefix) {
	lo = MakePrefix(ClassPage, branch, 0, 0, 0, 0, 0)
	binary.BigEndian.PutUint16(lo[5:], uint16(shard))
	hi = MakePrefix(ClassPage, branch, 0xFFFFFFFF, 0xFFFFFFFF, 0xFFFFFFFF, 0xFF, 0xFFFFFFFF)
	binary.BigEndian.PutUint16(hi[5:], uint16(shard))
	return lo, hi.Next()
}

// PagePrefix names a page, which lies in a shard.
func PagePrefix(branch uint32, shard placement.Shard, k pg.PageKey) Prefix {
	p := MakePrefix(ClassPage, branch, k.Spc, k.DB, k.Rel, uint8(k.Fork), k.Block)
	binary.BigEndian.PutUint16(p[5:], uint16(shard))
	return p
}

func DamagePrefix(branch uint32, k pg.PageKey) Prefix {
	return MakePrefix(ClassDamage, branch, k.Spc, k.DB, k.Rel, uint8(k.Fork), k.Block)
}

func SizePrefix(branch uint32, f pg.RelFork) Prefix {
	return MakePrefix(ClassSize, branch, f.Spc, f.DB, f.Rel, uint8(f.Fork), 0)
}

func CopyPrefix(branch, spc, db uint32) Prefix {
	return MakePrefix(ClassCopy, branch, spc, db, 0, 0, 0)
}

func CommitPrefix(branch uint32) Prefix { return MakePrefix(ClassCommit, branch, 0, 0, 0, 0, 0) }

// XIDsTogether is how many transaction IDs in a row are one object, so that its versions share pairs.
const XIDsTogether = 256

func XIDPrefix(branch uint32, xid pg.TransactionID) Prefix {
	return MakePrefix(ClassXID, branch, xid/XIDsTogether, 0, 0, 0, 0)
}

func ProgressPrefix(branch uint32) Prefix { return MakePrefix(ClassProgress, branch, 0, 0, 0, 0, 0) }

func (p *Prefix) Class() uint8          { return p[0] }
func (p *Prefix) Branch() uint32        { return binary.BigEndian.Uint32(p[1:]) }
func (p *Prefix) Shard() uint16         { return binary.BigEndian.Uint16(p[5:]) }
func (p *Prefix) Num(i int) uint32      { return binary.BigEndian.Uint32(p[7+4*i:]) }
func (p *Prefix) IsMetadata() bool      { return p[0] != ClassPage }
func (p *Prefix) Compare(o *Prefix) int { return bytes.Compare(p[:], o[:]) }

// Equal is ==, which the compiler would make a call of.
func (p *Prefix) Equal(o *Prefix) bool {
	return [8]byte(p[16:]) == [8]byte(o[16:]) && [16]byte(p[:16]) == [16]byte(o[:16])
}

// SetBlock makes a page's prefix that of another page of the same chunk.
func (p *Prefix) SetBlock(block pg.BlockNumber) { binary.BigEndian.PutUint32(p[20:], block) }

// PageKey is the page that a prefix of ClassPage or ClassDamage names, or of ClassSize with block 0.
func (p *Prefix) PageKey() pg.PageKey {
	return pg.PageKey{
		RelFork: pg.RelFork{
			RelFileLocator: pg.RelFileLocator{Spc: p.Num(0), DB: p.Num(1), Rel: p.Num(2)},
			Fork:           pg.ForkNumber(p[19]),
		},
		Block: binary.BigEndian.Uint32(p[20:]),
	}
}

// String names the object for messages.
func (p Prefix) String() string {
	switch p.Class() {
	case ClassPage:
		return p.PageKey().String()
	case ClassDamage:
		return "damage of " + p.PageKey().String()
	case ClassSize:
		f := p.PageKey().RelFork
		if f.Spc == 0 {
			return fmt.Sprintf("size of %s segment %s", pg.SLRU(f.DB), pg.SLRUSegmentName(f.Rel))
		}
		return "size of " + f.String()
	case ClassMeta:
		return fmt.Sprintf("object %d/%d/%d", p.Num(0), p.Num(1), p.Num(2))
	case ClassCommit:
		return "commit index"
	case ClassXID:
		return fmt.Sprintf("transactions from %d", p.Num(0)*XIDsTogether)
	case ClassRestore:
		return fmt.Sprintf("restore point %08x%08x%08x", p.Num(0), p.Num(1), p.Num(2))
	case ClassCopy:
		return fmt.Sprintf("copies of database %d/%d", p.Num(0), p.Num(1))
	case ClassProgress:
		return "progress"
	case ClassCoverage:
		switch k := CoverKeyOf(&p); {
		case k.Rest:
			return "coverage"
		case k.One:
			return "coverage of chunk " + k.Chunk.String()
		default:
			return fmt.Sprintf("coverage of shard %d", k.Shard)
		}
	}
	return fmt.Sprintf("key %x", p[:])
}

// Next is the smallest prefix beyond p.
func (p Prefix) Next() Prefix {
	for i := PrefixLen - 1; i >= 0; i-- {
		p[i]++
		if p[i] != 0 {
			break
		}
	}
	return p
}

// AppendKey appends the key of p's version at lsn.
func (p *Prefix) AppendKey(dst []byte, lsn pg.LSN) []byte {
	return binary.BigEndian.AppendUint64(append(dst, p[:]...), ^uint64(lsn))
}

// SplitKey takes a key of the database apart. lsn is that of the newest version in the pair.
func SplitKey(key []byte) (p Prefix, lsn pg.LSN, ok bool) {
	if len(key) != KeyLen && len(key) != packKeyLen {
		return p, 0, false
	}
	copy(p[:], key)
	return p, pg.LSN(^binary.BigEndian.Uint64(key[PrefixLen:])), true
}

// Keys of ClassCoverage: the branch's default, one for each shard, one for each chunk that differs from its shard. The byte tells them apart.
const (
	coverRest  = 0xFD
	coverShard = 0xFE
)

// CoverKey names what a value of ClassCoverage is about.
type CoverKey struct {
	Rest  bool
	Shard placement.Shard
	One   bool // chunk
	Chunk placement.Chunk
}

func (k CoverKey) Prefix(branch uint32) Prefix {
	switch {
	case k.Rest:
		return MakePrefix(ClassCoverage, branch, 0, 0, 0, coverRest, 0)
	case k.One:
		return MakePrefix(ClassCoverage, branch, k.Chunk.Spc, k.Chunk.DB, k.Chunk.Rel, uint8(k.Chunk.Fork), k.Chunk.Segment)
	}
	return MakePrefix(ClassCoverage, branch, 0, 0, 0, coverShard, uint32(k.Shard))
}

func CoverKeyOf(p *Prefix) CoverKey {
	k := p.PageKey()
	switch p[19] {
	case coverRest:
		return CoverKey{Rest: true}
	case coverShard:
		return CoverKey{Shard: placement.Shard(k.Block)}
	}
	return CoverKey{One: true, Chunk: placement.Chunk{RelFork: k.RelFork, Segment: k.Block}}
}

// InParent is the prefix of the same object in the parent.
func (p Prefix) InParent(parent uint32) Prefix {
	binary.BigEndian.PutUint32(p[1:], parent)
	return p
}

// Inherited tells whether an object's history goes on in the parent by itself. Pages do so in chain, which knows what is covered.
func (p *Prefix) Inherited() bool { return p.Class() > ClassPage && p.Class() < ClassProgress }

// Hash finds an object in a memtable.
func (p *Prefix) Hash() uint64 {
	a := binary.LittleEndian.Uint64(p[0:])
	b := binary.LittleEndian.Uint64(p[8:])
	c := binary.LittleEndian.Uint64(p[16:])
	h1, l1 := bits.Mul64(a^0x9E3779B97F4A7C15, b^0xD6E8FEB86659FD93)
	h2, l2 := bits.Mul64(h1^l1^0xA0761D6478BD642F, c^0xE7037ED1A0B428DB)
	return h2 ^ l2
}

// Comparer orders keys by their bytes; its Split ends before the LSN, so that bloom filters and prefix seeks know whole objects.
// Name and order are part of the store's format.
var Comparer = newComparer()

func newComparer() *pebble.Comparer {
	c := *pebble.DefaultComparer
	c.Name = "everpage.version.2"
	c.Split = func(k []byte) int { return min(len(k), PrefixLen) }
	c.ComparePointSuffixes = bytes.Compare
	c.CompareRangeSuffixes = bytes.Compare
	c.ImmediateSuccessor = func(dst, a []byte) []byte {
		n := len(dst)
		dst = append(dst, a...)
		if len(a) < PrefixLen {
			return append(dst, 0)
		}
		for i := len(dst) - 1; i >= n; i-- {
			dst[i]++
			if dst[i] != 0 {
				break
			}
		}
		return dst
	}
	return &c
}
