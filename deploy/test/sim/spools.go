package sim

// This file damages the WAL that a node has acknowledged.

import (
	"bytes"
	"io/fs"
	"os"
	"path/filepath"

	"everpage/wal"
)

// damagedBytes is about what a dozen commits write.
const damagedBytes = 32 << 10

func (w *world) damageSpool(a *arguments) {
	how := a.option("how", "truncate")
	for _, m := range a.machines() {
		if state := m.current(); state != running && state != stopped {
			continue
		}
		m.kill()
		segment := m.newestSegment()
		if segment == "" {
			continue
		}
		w.log.Info("SIM damaging a spool", "segment", segment, "how", how)
		w.damageSegment(segment, how)
		m.isDamaged = true
		m.forgetCopies()
	}
}

// newestSegment returns the path of the last segment on the highest timeline of the default source, or "".
func (m *machine) newestSegment() (newest string) {
	root := filepath.Join(m.data, "spool")
	m.w.must(filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && wal.IsSegmentName(entry.Name()) && (newest == "" || entry.Name() > filepath.Base(newest)) {
			newest = path
		}
		return nil // a node that has just joined has no spool
	}))
	return newest
}

func (w *world) damageSegment(path, how string) {
	content, err := os.ReadFile(path)
	w.must(err)
	used := len(bytes.TrimRight(content, "\x00"))
	at := max(used-damagedBytes, used/2)
	switch how {
	case "truncate":
		w.must(os.Truncate(path, int64(at)))
	case "corrupt":
		const sector = 512
		copy(content[at:], bytes.Repeat([]byte{0xA5}, sector))
		w.must(os.WriteFile(path, content, 0o600))
	case "delete":
		w.must(os.RemoveAll(filepath.Dir(path)))
	default:
		w.failf("unknown damage %q; see events.go", how)
	}
}
