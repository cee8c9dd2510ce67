package overlay

import (
	"bytes"
	"testing"

	"everpage/deploy/test/randtest"
	"everpage/wal/pg"
)

const splitFile = "base/5/16384"

// writeRange writes a range of a file, and of its expected contents.
func (m *model) writeRange(want []byte, from, to int) {
	copy(want[from:], bytes.Repeat([]byte{'w'}, to-from))
	m.writeAt(splitFile, want[from:to], int64(from))
}

func TestSplitWriteNeedsNoNodes(t *testing.T) {
	t.Run("with a limit", func(t *testing.T) { writeSplitPage(newEvictingModel(t, randtest.New(t), false)) })
	t.Run("without one", func(t *testing.T) { writeSplitPage(newModel(t, randtest.New(t))) })
}

func writeSplitPage(m *model) {
	m.dir.LimitCache(0)
	want := m.read(splitFile)
	m.pages.during = func() { m.Error("the page was fetched") }
	m.writeRange(want, 0, 640)
	m.writeRange(want, 640, 4736)
	m.writeRange(want, 4736, pg.BlockSize)
	m.must(m.dir.Flush())
	m.pages.during = nil
	if !bytes.Equal(m.read(splitFile), want) {
		m.Error("the file lacks the write")
	}
}

func TestHeadWithoutItsRestIsKept(t *testing.T) {
	for name, persist := range map[string]func(*model){
		"sync":  func(m *model) { m.with(splitFile, func(f *File) { m.must(f.Sync(true)) }) },
		"flush": func(m *model) { m.must(m.dir.Flush()) },
		"close": func(m *model) { m.must(m.dir.Close()) },
	} {
		m := newEvictingModel(t, randtest.New(t), false)
		want := m.read(splitFile)
		m.writeRange(want, pg.BlockSize, pg.BlockSize+640)
		m.must(m.dir.withFile(m.dir.unsaved.list()[0], (*File).syncMap))
		if !bytes.Equal(m.read(splitFile), want) {
			t.Error("a read lacks the write")
		}
		persist(m)
		m.crash()
		if !bytes.Equal(m.read(splitFile), want) {
			t.Errorf("the write is lost in a crash after a %s", name)
		}
	}
}
