package reconcile

// This file remembers, across a restart, at which URL and by which mark a node was last confirmed. That makes it an
// incumbent (see confirm.go). A node that cannot read or write the file merely needs a majority.

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"everpage/wal/disk"
)

// memoryFile, in the data directory, has the URL and the mark on a line each.
const memoryFile = "store-confirmed"

type memory struct {
	path string
	url  string // of the store that the node has now
	log  *slog.Logger

	mu   sync.Mutex
	mark string // empty unless the node was last confirmed at url
}

func openMemory(data, url string, log *slog.Logger) *memory {
	m := &memory{path: filepath.Join(data, memoryFile), url: url, log: log}
	text, err := os.ReadFile(m.path)
	if mark, same := strings.CutPrefix(string(text), url+"\n"); err == nil && same {
		m.mark = strings.TrimSpace(mark)
	}
	return m
}

// isIncumbent excludes a node that lacks a mark which it has never seen: the store may have moved while it was away.
func (m *memory) isIncumbent(recorded string, holder bool) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mark != "" && (holder || m.mark == recorded)
}

func (m *memory) remember(mark string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if mark == m.mark {
		return
	}
	m.mark = mark
	if err := disk.Replace(m.path, []byte(m.url+"\n"+mark+"\n")); err != nil {
		m.log.Warn("could not record which object store is the cluster's", "error", err)
	}
}

// forget keeps what the file says of another URL, to which the node may return.
func (m *memory) forget() { m.remember("") }
