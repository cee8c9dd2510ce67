package overlay

import (
	"strings"
	"sync"

	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// serverState is what a directory's files say about its server.
type serverState struct {
	running bool
	standby bool
	// checksums says that it gives each page a checksum.
	checksums bool
	// redo is the position before which the server has written all changes; 0: unknown.
	redo pg.LSN
	// settled says that both a checkpoint and the base have passed whatever a power cut or a tool has left behind.
	settled bool
}

// serverWatch remembers since when one server has been the only writer of a directory.
type serverWatch struct {
	mu         sync.Mutex
	postmaster string // empty: none is being watched
	settlesAt  pg.LSN
}

// observeServer returns the server's current state. What cannot be read counts as unknown.
func (d *Dir) observeServer() serverState {
	w := &d.watch
	w.mu.Lock()
	defer w.mu.Unlock()
	pidFile, err := readFile(d.disk, "postmaster.pid")
	if err != nil {
		return serverState{}
	}
	state := serverState{running: true}
	_, labelErr := d.disk.lstat("backup_label") // a server updates pg_control before it renames this file
	content, err := readFile(d.disk, d.place(datadir.ControlPath))
	if err != nil {
		return state
	}
	control, err := pg.ReadControl(content)
	if err != nil {
		return state
	}
	state.standby = control.State == pg.DBInArchiveRecovery
	state.checksums = control.DataChecksumVersion == pg.ChecksumVersion
	if labelErr == nil || control.BackupStart != 0 {
		return state
	}
	base := d.Base().LSN
	if postmaster := postmasterOf(pidFile); w.postmaster == "" || postmaster != w.postmaster {
		w.postmaster = postmaster
		w.settlesAt = max(control.CheckPoint, control.MinRecoveryPoint, base)
	}
	state.redo = control.Copy.Redo
	state.settled = min(state.redo, base) > w.settlesAt
	return state
}

// postmasterOf returns the lines of postmaster.pid that identify a server: its process, directory and start time.
func postmasterOf(pidFile []byte) string {
	lines := strings.Split(string(pidFile), "\n")
	return strings.Join(lines[:min(len(lines), 3)], "\n")
}

// noteRemovedDirectory restarts the watch if a database is removed. A file copy may put other pages in its place, and
// those keep their old LSNs.
func (d *Dir) noteRemovedDirectory(dir string) {
	if _, isDatabase := d.rels.segmentOf(dir + "/1"); !isDatabase {
		return
	}
	d.watch.mu.Lock()
	defer d.watch.mu.Unlock()
	d.watch.postmaster = ""
}
