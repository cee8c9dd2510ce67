//go:build linux

package fusefs

import "sync/atomic"

// Files by which a starting server is known.
const (
	pidFile     = "postmaster.pid"
	optionsFile = "postmaster.opts"
)

// sweep knows when a postmaster looks for temporary files. It then lists the directory of every database, and ignores all other names (RemovePgTempFiles). The page
// servers have no temporary files, so that listing leaves their relations out: it would take longer than the rest of the start.
//
// PostmasterMain does this right after it has made postmaster.opts, and before it writes its status to postmaster.pid. Any other process, and this one at any other
// time, gets all names.
type sweep struct {
	postmaster atomic.Uint32 // the process that last synced postmaster.pid, unlike a tool that merely copies these files
	pid        atomic.Uint32 // of the sweep that is under way
}

// created notes that a process has made a file.
func (s *sweep) created(path string, pid uint32) {
	if path == optionsFile && pid == s.postmaster.Load() {
		s.pid.Store(pid)
	}
}

// lockSynced notes that a process has synced postmaster.pid.
func (s *sweep) lockSynced(pid uint32) {
	s.postmaster.Store(pid)
	s.end()
}

func (s *sweep) end() { s.pid.Store(0) }

// by tells whether a listing is part of the sweep. That of another process ends it. The kernel calls a process 0 that it can't name.
func (s *sweep) by(pid uint32) bool {
	if pid != 0 && s.pid.Load() == pid {
		return true
	}
	s.end()
	return false
}

// noteLockFile is called when a process opens a file for writing. No tool copies files into a buffered mount.
func (t *tree) noteLockFile(path string, pid uint32) {
	if t.isBuffered() && path == pidFile {
		t.sweep.lockSynced(pid)
	}
}
