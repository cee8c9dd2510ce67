package notable

import (
	"math"

	"everpage/wal/pg"
)

const (
	summaryStep = 2 << 20 // bytes of WAL
	maxBuckets  = 1 << 15 // beyond which a histogram widens its intervals
)

// Bucket counts transactions.
type Bucket struct {
	Transactions int64
	Start, End   pg.LSN       // the start of the first commit record, and the end of the last
	First, Last  pg.Timestamp // the times of these two
}

func (b *Bucket) merge(o Bucket) {
	if b.Transactions == 0 || o.Start < b.Start {
		b.Start, b.First = o.Start, o.First
	}
	if o.End > b.End {
		b.End, b.Last = o.End, o.Last
	}
	b.Transactions += o.Transactions
}

// buckets has a Bucket for each key, in the order of their first use.
type buckets[K comparable] struct {
	Keys    []K
	Buckets []Bucket
	index   map[K]int
}

func (s *buckets[K]) merge(key K, b Bucket) {
	if i, ok := s.index[key]; ok {
		s.Buckets[i].merge(b)
		return
	}
	if s.index == nil {
		s.index = map[K]int{}
	}
	s.index[key], s.Keys, s.Buckets = len(s.Keys), append(s.Keys, key), append(s.Buckets, b)
}

// Cell is one kind of write to one file in one interval of time.
type Cell struct {
	FileWrites
	interval uint32
}

// Histogram counts the transactions that have no Note, in intervals of Width from Origin.
type Histogram struct {
	Origin, Width pg.Timestamp
	buckets[Cell]
	last uint32 // the highest interval in use
}

// Add counts transactions in the interval of the first one, for each kind of write.
func (h *Histogram) Add(f FileWrites, b Bucket) {
	interval := uint32(max(b.First-h.Origin, 0) / h.Width)
	for kinds := f.Kinds; kinds != 0; kinds &= kinds - 1 {
		h.merge(Cell{FileWrites{f.RelFileLocator, kinds & -kinds}, interval}, b)
	}
	if h.last = max(h.last, interval); len(h.Keys) > maxBuckets && h.last > 0 {
		narrow := h.buckets
		*h = Histogram{Origin: h.Origin, Width: 2 * h.Width}
		for i, c := range narrow.Keys {
			h.Add(c.FileWrites, narrow.Buckets[i])
		}
	}
}

// AddSummary adds a stored summary, and returns the LSN after which it has counted. ok is false and nothing is added if
// that precedes oldest, or if the summary lasts longer than an interval.
func (h *Histogram) AddSummary(value []byte, oldest pg.LSN) (after pg.LSN, ok bool, err error) {
	d := newDecoder(value)
	after, first, duration := d.lsn(), pg.Timestamp(d.number()), pg.Timestamp(d.number())
	if d.err != nil || after < oldest || duration > h.Width {
		return 0, false, d.err
	}
	for f := (FileWrites{}); len(d.b) > 0; {
		d.nextFile(&f)
		h.Add(f, Bucket{int64(d.number()), after + d.lsn(), after + d.lsn(), first + pg.Timestamp(d.number()), first + pg.Timestamp(d.number())})
	}
	return after, true, d.err
}

// summary counts the transactions without a Note that commit after an LSN. It groups them by signature, which takes one
// lookup for each, and is stored as a histogram of one interval.
type summary struct {
	after pg.LSN
	buckets[string]
	latest int // the index of a recent signature
}

func (s *summary) add(signature []byte, b Bucket) {
	ok := len(s.Keys) > 0 && s.Keys[s.latest] == string(signature)
	if !ok {
		s.latest, ok = s.index[string(signature)] // does not allocate
	}
	if ok {
		s.Buckets[s.latest].merge(b)
	} else {
		s.merge(string(signature), b)
	}
}

// finish appends the summary's encoding, and starts the next one.
func (s *summary) finish(b []byte, at pg.LSN) []byte {
	h, all, last := Histogram{Width: math.MaxInt64}, Bucket{}, pg.RelFileLocator{}
	for i, signature := range s.Keys {
		all.merge(s.Buckets[i])
		for d, f := (decoder{b: []byte(signature)}), (FileWrites{}); len(d.b) > 0; {
			d.nextFile(&f)
			h.Add(f, s.Buckets[i])
		}
	}
	b = appendNumbers(b, formatVersion, uint64(s.after), uint64(all.First), uint64(all.Last-all.First))
	for i, c := range h.Buckets {
		b = appendFileWrites(b, &last, &h.Keys[i].RelFileLocator, uint64(h.Keys[i].Kinds))
		b = appendNumbers(b, uint64(c.Transactions), uint64(c.Start-s.after), uint64(c.End-s.after), uint64(c.First-all.First), uint64(c.Last-all.First))
	}
	*s = summary{after: at}
	return b
}
