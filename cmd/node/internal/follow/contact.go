package follow

import (
	"encoding/json"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"everpage/cluster"
	"everpage/cluster/syncrep"
	"everpage/cmd/node/internal/succession"
	"everpage/wal/disk"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// This file remembers what a take-over must know of a primary that no longer answers. It is kept on the node's own disk,
// because it also shows since when that disk has been acknowledging.
//
// contactLog.mu is a leaf lock.

const (
	contactFile = "contact.json"
	// contactSaveEvery is how often an unchanged setting is saved. After a restart, its age is overstated by up to that.
	contactSaveEvery = 10 * time.Minute
)

// contact is what this node has seen of the primary of one timeline.
type contact struct {
	Place    uint32        `json:"place"` // of the history; see fsm.System
	Timeline pg.TimelineID `json:"timeline"`
	First    pg.LSN        `json:"first"` // see succession.Report.FirstContact
	Setting  string        `json:"synchronous_standby_names"`
	Seen     time.Time     `json:"seen"` // when Setting was last read
	// Standbys has the names of the connected standbys that have matched Setting, one on each line.
	Standbys string `json:"standbys,omitempty"`
}

func (c contact) isOfMain(s *cluster.State) bool {
	main := s.Branch(0)
	return main != nil && c.Timeline == main.Timeline && c.Place == s.SystemOf(0).Place
}

func (c contact) standbys() []string {
	return strings.FieldsFunc(c.Standbys, func(r rune) bool { return r == '\n' })
}

// contactLog keeps the last contact.
type contactLog struct {
	path    string
	log     *slog.Logger
	changed func() // called when the setting has changed; it must not block

	mu    sync.Mutex
	last  contact
	saved contact
}

func openContactLog(dir string, log *slog.Logger, changed func()) *contactLog {
	l := &contactLog{path: filepath.Join(dir, contactFile), log: log, changed: changed}
	data, err := os.ReadFile(l.path)
	if err == nil && json.Unmarshal(data, &l.saved) == nil {
		l.last = l.saved
	}
	return l
}

// reached records a new connection to the primary of the history with a place.
func (l *contactLog) reached(place uint32, server stream.Server) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.last.Place != place || l.last.Timeline != server.Timeline {
		l.last = contact{Place: place, Timeline: server.Timeline, First: server.Position, Setting: server.SynchronousNames}
	}
	l.observeLocked(server.SynchronousNames, server.Position)
}

// observe records the setting of the primary that was reached last, and its position.
func (l *contactLog) observe(setting string, position pg.LSN) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.observeLocked(setting, position)
}

func (l *contactLog) observeLocked(setting string, position pg.LSN) {
	if setting != l.last.Setting {
		l.changed()
		l.last.Standbys = ""
		if l.last.Setting != "" { // another quorum has confirmed the commits so far
			l.last.First = max(l.last.First, position)
		}
	}
	l.last.Setting = setting
	l.last.Seen = time.Now()

	refreshed := l.saved
	refreshed.Seen = l.last.Seen
	if refreshed == l.last && time.Since(l.saved.Seen) < contactSaveEvery {
		return
	}
	data, err := json.Marshal(l.last)
	if err == nil {
		err = disk.Replace(l.path, data)
	}
	if err != nil {
		l.log.Warn("could not save the primary's synchronous_standby_names", "error", err)
		_ = os.Remove(l.path) // an outdated setting is worse than none; the next observation tries again
		l.saved = contact{}
		return
	}
	l.saved = l.last
}

// noteStandbys adds standbys that can confirm commits. The next observation saves them.
func (l *contactLog) noteStandbys(connected []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	setting := syncrep.Parse(l.last.Setting)
	// A standby that has left counts once. One that reconnects can appear twice until its old connection times out.
	names := setting.Matching(syncrep.Merge(connected, syncrep.Distinct(l.last.standbys())))
	if setting.Standbys().Any > 0 { // an asterisk also matches passing clients, such as pg_basebackup
		names = setting.Matching(connected)
	}
	slices.Sort(names)
	l.last.Standbys = strings.Join(names, "\n")
}

// recallStandbys returns the standbys that may have confirmed commits of main's primary.
func (l *contactLog) recallStandbys(s *cluster.State) []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.last.isOfMain(s) {
		return nil
	}
	return l.last.standbys()
}

// recall returns what is known of main's primary, which may be nothing.
func (l *contactLog) recall(s *cluster.State) (first pg.LSN, _ *succession.Observation) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.last.isOfMain(s) {
		return 0, nil
	}
	return l.last.First, &succession.Observation{Value: l.last.Setting, Age: time.Since(l.last.Seen).Abs()}
}

// observeSetting is called with each value that the host reads. Only a running stream shows that the server at the
// primary's address is still the primary.
func (f *Follower) observeSetting(setting string) {
	w := f.feeding.Load()
	if w == nil || w.st.Until != 0 || w.receiver.Status().State != stream.Streaming {
		return
	}
	if w.st.Kind != pg.KindReplay { // an import waits for the WAL
		w.pace.watch.Observe(setting)
	}
	f.contact.noteStandbys(f.Host.LastStandbys())
	f.contact.observe(setting, w.receiver.Status().ServerEnd)
}
