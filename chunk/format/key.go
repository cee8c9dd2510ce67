// Package format defines the page store's encodings: keys, sealed (checksummed) values, images, and packs of several
// versions. Its Branch numbers are lineages.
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

// A key consists of class, lineage, shard, five class-specific fields and the inverted LSN. The key of a pack has a
// further suffix; see PackBucket. All fields are big-endian and of fixed width, so keys sort by class, lineage, shard
// and object, and then newest first. The pages of a shard thus form one key range. Other classes have shard 0.
const (
	PrefixLen = 1 + 4 + 2 + 4 + 4 + 4 + 1 + 4
	KeyLen    = PrefixLen + 8
)

// Classes of key. The numbers are part of the store's format.
const (
	ClassPage     = 1  // shard, tablespace, database, relation, fork, block
	ClassSize     = 2  // tablespace, database, relation, fork; for an SLRU segment: 0, SLRU, segment
	ClassMeta     = 3  // kind, ID[0], ID[1]
	ClassCommit   = 4  // all commits and aborts of a lineage, by LSN
	ClassXID      = 5  // transaction ID / XIDsTogether
	ClassRestore  = 6  // hash of the restore point's name
	ClassDamage   = 7  // like ClassPage, without the shard; marks possible damage to a page
	ClassCopy     = 8  // tablespace, database; one version for each copy made of it
	ClassProgress = 9  // one for each lineage, at LSN 0
	ClassCoverage = 10 // see CoverKey; at LSN 0
	ClassEnd      = 11
)

// Prefix is a key without its LSN: it names an object.
type Prefix [PrefixLen]byte

// MakePrefix returns a prefix with shard 0. The class defines the meaning of a to e.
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

// ShardRange returns the key range [lo, hi) of a shard's pages.
func ShardRange(branch uint32, shard placement.Shard) (lo, hi Prefix) {
	lo = MakePrefix(ClassPage, branch, 0, 0, 0, 0, 0)
	binary.BigEndian.PutUint16(lo[5:], uint16(shard))
	hi = MakePrefix(ClassPage, branch, 0xFFFFFFFF, 0xFFFFFFFF, 0xFFFFFFFF, 0xFF, 0xFFFFFFFF)
	binary.BigEndian.PutUint16(hi[5:], uint16(shard))
	return lo, hi.Next()
}

// PagePrefix returns the prefix of a page in the given shard.
func PagePrefix(branch uint32, shard placement.Shard, k pg.PageKey) Prefix {
	p := MakePrefix(ClassPage, branch, k.Spc, k.DB, k.Rel, uint8(k.Fork), k.Block)
	binary.BigEndian.PutUint16(p[5:], uint16(shard))
	return p
}

// DamagePrefix returns the prefix of a page's damage markers.
func DamagePrefix(branch uint32, k pg.PageKey) Prefix {
	return MakePrefix(ClassDamage, branch, k.Spc, k.DB, k.Rel, uint8(k.Fork), k.Block)
}

// SizePrefix returns the prefix of a fork's size.
func SizePrefix(branch uint32, f pg.RelFork) Prefix {
	return MakePrefix(ClassSize, branch, f.Spc, f.DB, f.Rel, uint8(f.Fork), 0)
}

// CopyPrefix returns the prefix that lists the copies of a database directory.
func CopyPrefix(branch, spc, db uint32) Prefix {
	return MakePrefix(ClassCopy, branch, spc, db, 0, 0, 0)
}

// CommitPrefix returns the prefix of the commit index.
func CommitPrefix(branch uint32) Prefix { return MakePrefix(ClassCommit, branch, 0, 0, 0, 0, 0) }

// XIDsTogether is the number of consecutive transaction IDs that share an object, so that their entries can be packed.
const XIDsTogether = 256

// XIDPrefix returns the prefix of a transaction's group in the transaction index.
func XIDPrefix(branch uint32, xid pg.TransactionID) Prefix {
	return MakePrefix(ClassXID, branch, xid/XIDsTogether, 0, 0, 0, 0)
}

// ProgressPrefix returns the prefix of a lineage's progress.
func ProgressPrefix(branch uint32) Prefix { return MakePrefix(ClassProgress, branch, 0, 0, 0, 0, 0) }

// Class returns the key class.
func (p *Prefix) Class() uint8 { return p[0] }

// Branch returns the lineage.
func (p *Prefix) Branch() uint32 { return binary.BigEndian.Uint32(p[1:]) }

// Shard returns the shard of a page, or 0 for metadata.
func (p *Prefix) Shard() uint16 { return binary.BigEndian.Uint16(p[5:]) }

// Num returns class-specific field i, from 0 to 2.
func (p *Prefix) Num(i int) uint32 { return binary.BigEndian.Uint32(p[7+4*i:]) }

// IsMetadata reports whether the object is not a page.
func (p *Prefix) IsMetadata() bool { return p[0] != ClassPage }

// Compare returns -1, 0 or +1 according to key order.
func (p *Prefix) Compare(o *Prefix) int { return bytes.Compare(p[:], o[:]) }

// Equal is equivalent to *p == *o, but avoids the runtime call that the compiler emits for that.
func (p *Prefix) Equal(o *Prefix) bool {
	return [8]byte(p[16:]) == [8]byte(o[16:]) && [16]byte(p[:16]) == [16]byte(o[:16])
}

// SetBlock changes the block number of a page's prefix. The block must be in the same chunk.
func (p *Prefix) SetBlock(block pg.BlockNumber) { binary.BigEndian.PutUint32(p[20:], block) }

// PageKey returns the page of a ClassPage or ClassDamage prefix. For ClassSize, it returns block 0 of the fork.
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

// Next returns the smallest prefix greater than p.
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

// SplitKey returns a key's prefix and the LSN of the newest version in its pair. ok is false if the length is invalid.
func SplitKey(key []byte) (p Prefix, lsn pg.LSN, ok bool) {
	if len(key) != KeyLen && len(key) != packKeyLen {
		return p, 0, false
	}
	copy(p[:], key)
	return p, pg.LSN(^binary.BigEndian.Uint64(key[PrefixLen:])), true
}

// In a ClassCoverage key, these values of the fork field distinguish the lineage's default and a shard from a chunk.
const (
	coverRest  = 0xFD
	coverShard = 0xFE
)

// CoverKey identifies a coverage entry: the lineage's default if Rest is set, Chunk if One is set, and otherwise Shard.
type CoverKey struct {
	Rest  bool
	Shard placement.Shard
	One   bool
	Chunk placement.Chunk
}

// Prefix returns the prefix of the entry in a lineage.
func (k CoverKey) Prefix(branch uint32) Prefix {
	switch {
	case k.Rest:
		return MakePrefix(ClassCoverage, branch, 0, 0, 0, coverRest, 0)
	case k.One:
		return MakePrefix(ClassCoverage, branch, k.Chunk.Spc, k.Chunk.DB, k.Chunk.Rel, uint8(k.Chunk.Fork), k.Chunk.Segment)
	}
	return MakePrefix(ClassCoverage, branch, 0, 0, 0, coverShard, uint32(k.Shard))
}

// CoverKeyOf decodes a prefix of ClassCoverage.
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

// InParent returns the prefix of the same object in the given lineage.
func (p Prefix) InParent(parent uint32) Prefix {
	binary.BigEndian.PutUint32(p[1:], parent)
	return p
}

// Inherited reports whether a read of the object always continues in the parent lineage. It is false for pages, whose
// reader must check the parent's coverage first.
func (p *Prefix) Inherited() bool { return p.Class() > ClassPage && p.Class() < ClassProgress }

// Hash returns a hash for in-memory tables.
func (p *Prefix) Hash() uint64 {
	a := binary.LittleEndian.Uint64(p[0:])
	b := binary.LittleEndian.Uint64(p[8:])
	c := binary.LittleEndian.Uint64(p[16:])
	h1, l1 := bits.Mul64(a^0x9E3779B97F4A7C15, b^0xD6E8FEB86659FD93)
	h2, l2 := bits.Mul64(h1^l1^0xA0761D6478BD642F, c^0xE7037ED1A0B428DB)
	return h2 ^ l2
}

// Comparer orders keys bytewise. It splits them before the LSN, so that Bloom filters and prefix seeks apply to whole
// objects. Its name and order are part of the store's format.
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
