package overlay

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"testing"

	"everpage/deploy/test/randtest"
	"everpage/wal/pg"
)

// encodeOldDifferences returns a file of formats 2 and 3 whose index has so many entries.
func encodeOldDifferences(list []difference, entries int) []byte {
	content := make([]byte, entries*oldEntrySize)
	for _, diff := range list {
		entry := content[diff.block*oldEntrySize:]
		binary.BigEndian.PutUint64(entry, diff.hash)
		binary.BigEndian.PutUint32(entry[8:], uint32(len(content)))
		binary.BigEndian.PutUint32(entry[12:], uint32(len(diff.xor)))
		content = append(content, diff.xor...)
	}
	return content
}

func encodeOldMap(m *pageMap) []byte {
	header := make([]byte, oldMapHeader-4)
	copy(header, oldMapMagic)
	copy(header[len(oldMapMagic):], m.encodeHeader()[:mapHeaderSize])
	return append(appendChecksum(header), m.state...)
}

// downgrade closes the overlay, and rewrites it in format 3.
func (m *model) downgrade() {
	m.must(m.dir.Close())
	log := m.dir.log // the files of a memDisk stay readable
	for s := range log.index {
		pages, err := log.loadMap(s)
		m.must(err)
		m.must(replaceFile(m.disk, mapName(s), encodeOldMap(pages)))
		var evicted []difference
		for block := range pages.limit {
			if pages.state[block] == pageEvicted {
				list, err := log.differences(s, block, 1)
				m.must(err)
				evicted = append(evicted, list...)
			}
		}
		m.must(replaceFile(m.disk, mapName(s)+".diff", encodeOldDifferences(evicted, 64)))
	}
	m.must(m.dir.removeLogFiles())
	m.origin.Format = columnsFormat
	origin, err := json.Marshal(m.origin)
	m.must(err)
	m.must(replaceFile(m.disk, originFile, origin))
}

// The power is lost at each fsync of the conversion.
func TestEarlierFormatIsConverted(t *testing.T) {
	r := randtest.New(t)
	for range 20 {
		m := newEvictingModel(t, r, false)
		for range 40 {
			m.step()
		}
		m.evict(8)
		m.must(m.dir.SyncDir("base/5"))
		for p, n := range m.names {
			if n.now != nil {
				m.with(p, func(f *File) { m.must(f.Sync(false)) })
			}
		}
		m.downgrade()

		var crashes []*memDisk
		m.disk.beforeSync = func() { crashes = append(crashes, m.disk.crashed(r)) }
		m.open()
		m.disk.beforeSync = nil
		m.same()
		for _, m.disk = range append(crashes, m.disk.crashed(r)) {
			content, err := readFile(m.disk, originFile)
			m.must(err)
			m.must(json.Unmarshal(content, &m.origin))
			m.open()
			m.same()
			names, err := m.disk.readDir(pagesDir)
			m.must(err)
			if len(names) != len(m.dir.log.files) {
				t.Fatalf("these files are left: %v", names)
			}
		}
	}
}

func TestDamageToTheLogIsNotTakenForACrash(t *testing.T) {
	disk := newMemDisk()
	noError(t, disk.mkdir(metaDir, 0))
	noError(t, disk.mkdir(pagesDir, 0))
	log, err := openMetaLog(disk, func(error) {})
	noError(t, err)
	for i := range pg.BlockNumber(3) {
		noError(t, log.saveMap(segment{number: i}, newPageMap(i), nil))
	}
	stored := log.files[1].file.(*memFile).n
	intact := bytes.Clone(stored.data)

	stored.data[batchHeader] ^= 1
	if _, err := openMetaLog(disk, func(error) {}); err == nil {
		t.Error("a log that lacks a synced batch was opened")
	}
	stored.data = intact[:len(intact)-1]
	log, err = openMetaLog(disk, func(error) {})
	if err != nil || !log.has(segment{number: 1}) || log.has(segment{number: 2}) {
		t.Errorf("after a torn write: %v", err)
	}
}
