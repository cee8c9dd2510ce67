package machine

import (
	"io"
	"time"
)

const mountLogPoll = 250 * time.Millisecond

// forwardMountLog copies what the mount of a directory logs from now on to the command's output, until a channel is closed. The
// mount alone knows why a flush or a write has failed.
func (m *Machine) forwardMountLog(dir string, done <-chan struct{}) {
	log, err := m.mounts.OpenMountLog(dir)
	if err == nil {
		defer log.Close()
		_, err = log.Seek(0, io.SeekEnd)
	}
	for isDone := false; err == nil && !isDone; {
		select {
		case <-done:
			isDone = true
		case <-time.After(mountLogPoll):
		}
		_, err = io.Copy(m.Output, log)
	}
	if err != nil {
		m.Log.Warn("could not pass on the log of the mount", "error", err)
	}
}
