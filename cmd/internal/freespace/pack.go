package freespace

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"encoding/binary"
	"errors"
	"io"
	"io/fs"
	"slices"

	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// Packed maps are a gzip stream of packMagic and records. A record is a pageHeader and the slots of one bottom page. A
// zero header ends them, and is followed by the number of free bytes that were omitted.
const packMagic = "everpage free space 1\n"

type pageHeader struct {
	Rel  pg.RelFileLocator
	Page uint32 // among those of the bottom level
}

// These limits bound the memory of a mount, and the time that a restore spends on maps.
const (
	// MaxPacked is the largest size of packed maps.
	MaxPacked = 8 << 20

	packReserve  = 256 << 10 // for what the compressor still buffers
	maxRelations = 512
	maxPages     = 8192     // bottom pages in the restored files, including empty ones
	minFreeBytes = 64 << 10 // a relation with less is ignored
)

// bytesPerStep is the free space that one unit of a slot stands for.
const bytesPerStep = pg.BlockSize / 256

// File is the open file of a free space map.
type File interface {
	io.ReaderAt
	io.Closer
}

// Opener opens the map of a relation. It fails with fs.ErrNotExist if that was dropped.
type Opener func(pg.RelFileLocator) (File, error)

// Pack compresses the maps of the relations with the most free space. The server may be writing them.
func Pack(rels []pg.RelFileLocator, open Opener) ([]byte, error) {
	p := &packer{open: open, page: make([]byte, pg.BlockSize)}
	candidates, err := p.rank(rels)
	if err != nil {
		return nil, err
	}
	p.stream, err = gzip.NewWriterLevel(&p.packed, gzip.BestSpeed)
	if err != nil {
		return nil, err
	}
	if err := p.write([]byte(packMagic)); err != nil {
		return nil, err
	}
	for i, c := range candidates {
		if i >= maxRelations {
			p.omitted += c.free
		} else if err := p.add(c.rel); err != nil {
			return nil, err
		}
	}
	if err := p.write(pageHeader{}, p.omitted); err != nil {
		return nil, err
	}
	if err := p.stream.Close(); err != nil {
		return nil, err
	}
	return p.packed.Bytes(), nil
}

type packer struct {
	open    Opener
	page    []byte
	stream  *gzip.Writer
	packed  bytes.Buffer
	pages   int   // counted against maxPages
	omitted int64 // free bytes
}

type candidate struct {
	rel  pg.RelFileLocator
	free int64
}

// rank returns the relations that are worth carrying, the one with the most free space first.
func (p *packer) rank(rels []pg.RelFileLocator) ([]candidate, error) {
	var candidates []candidate
	for _, rel := range rels {
		c := candidate{rel: rel}
		err := p.eachPage(rel, func(_ int, slots []byte) error {
			c.free += freeBytes(slots)
			return nil
		})
		if err != nil {
			return nil, err
		}
		if c.free >= minFreeBytes {
			candidates = append(candidates, c)
		}
	}
	slices.SortFunc(candidates, func(a, b candidate) int {
		return cmp.Or(cmp.Compare(b.free, a.free), a.rel.Compare(b.rel))
	})
	return candidates, nil
}

// add writes as much of a relation's map as the limits allow.
func (p *packer) add(rel pg.RelFileLocator) error {
	before := p.pages
	return p.eachPage(rel, func(n int, slots []byte) error {
		free := freeBytes(slots)
		if free == 0 || before+n >= maxPages || p.packed.Len() > MaxPacked-packReserve {
			p.omitted += free
			return nil
		}
		p.pages = before + n + 1
		return p.write(pageHeader{rel, uint32(n)}, slots)
	})
}

// eachPage visits the bottom pages of a map.
func (p *packer) eachPage(rel pg.RelFileLocator, visit func(n int, slots []byte) error) error {
	f, err := p.open(rel)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer f.Close()
	for n := 0; ; n++ {
		read, err := f.ReadAt(p.page, int64(bottomBlock(n))*pg.BlockSize)
		if err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if read < pg.BlockSize {
			return nil
		}
		if err := visit(n, p.page[slotsAt:]); err != nil {
			return err
		}
	}
}

func (p *packer) write(values ...any) error {
	for _, value := range values {
		if err := binary.Write(p.stream, binary.BigEndian, value); err != nil {
			return err
		}
	}
	return nil
}

func freeBytes(slots []byte) (free int64) {
	for _, slot := range slots {
		free += int64(slot) * bytesPerStep
	}
	return free
}

var errInvalidPack = errors.New("the maps are corrupt, or were written by a newer release")

// Unpack is the inverse of Pack. It also returns how many bytes of free space exceeded the limits.
func Unpack(packed []byte) (maps Maps, omitted int64, err error) {
	stream, err := gzip.NewReader(bytes.NewReader(packed))
	if err != nil {
		return nil, 0, errInvalidPack
	}
	magic := make([]byte, len(packMagic))
	if _, err := io.ReadFull(stream, magic); err != nil || string(magic) != packMagic {
		return nil, 0, errInvalidPack
	}
	maps, err = readRecords(stream)
	if err != nil {
		return nil, 0, errInvalidPack
	}
	if err := binary.Read(stream, binary.BigEndian, &omitted); err != nil {
		return nil, 0, errInvalidPack
	}
	if _, err := io.CopyN(io.Discard, stream, 1); !errors.Is(err, io.EOF) { // the checksum is at the end
		return nil, 0, errInvalidPack
	}
	return maps, omitted, nil
}

func readRecords(stream io.Reader) (Maps, error) {
	maps := Maps{}
	for pages := 0; len(maps) <= maxRelations; {
		var header pageHeader
		if err := binary.Read(stream, binary.BigEndian, &header); err != nil {
			return nil, err
		}
		if header == (pageHeader{}) {
			return maps, nil
		}
		space := maps[header.Rel]
		added := int(header.Page) + 1 - len(space)/slotsPerPage
		pages += added
		if added < 1 || pages > maxPages {
			return nil, errInvalidPack
		}
		space = append(space, make([]byte, added*slotsPerPage)...)
		if _, err := io.ReadFull(stream, space[len(space)-slotsPerPage:]); err != nil {
			return nil, err
		}
		maps[header.Rel] = space
	}
	return nil, errInvalidPack
}

// AddTo gives a planned directory the maps of those relations that it has, cut to their sizes.
func (m Maps) AddTo(tree *datadir.Tree) {
	for _, r := range tree.Forks {
		space := m[r.RelFileLocator]
		blocks := min(len(space), int(r.Blocks))
		if r.Fork == pg.MainFork && blocks > 0 {
			tree.AddFreeSpaceMap(r.RelFileLocator, encodeFork(space[:blocks]))
		}
	}
}
