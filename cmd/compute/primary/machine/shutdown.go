package machine

import (
	"fmt"
	"regexp"
	"strings"
	"syscall"
	"time"

	"everpage/wal/process"
)

// This file keeps a shutdown from waiting for ever.

const (
	// consumerWait is how long a shutdown waits for standbys, consumers and the archive. A successor continues where they have
	// stopped.
	consumerWait = 5 * time.Second
	// stallLimit is how long a shutdown may do nothing at all.
	stallLimit = time.Minute
	hurryPoll  = 250 * time.Millisecond
)

// ShutDown implements primary.Server.
func (s *server) ShutDown() {
	s.Child.ShutDown()
	go s.hurry()
}

func (s *server) hurry() {
	began := time.Now()
	activity, changed := "", began
	for {
		select {
		case <-s.Child.Exited():
			return
		case <-time.After(hurryPoll):
		}
		if time.Since(began) < consumerWait {
			continue
		}
		children := process.Descendants(s.PID())
		endWaits(children)
		if now := activityOf(children); now != activity {
			activity, changed = now, time.Now()
		}
		if time.Since(changed) > stallLimit {
			s.Log.Warn("the shutdown makes no progress; killing the server")
			s.Kill()
			return
		}
	}
}

// waiting matches the titles of the processes that wait for others, with any cluster_name.
var waiting = regexp.MustCompile(`^postgres: (?:.*?: )?(walsender|archiver) `)

// endWaits ends the walsenders and the archiver's command. The postmaster takes neither for a crash.
func endWaits(pids []int) {
	for _, pid := range pids {
		match := waiting.FindStringSubmatch(process.Title(pid) + " ")
		switch {
		case match == nil:
		case match[1] == "walsender":
			_ = syscall.Kill(pid, syscall.SIGTERM) // it may have exited
		default:
			_ = syscall.Kill(pid, syscall.SIGTERM)
			for _, command := range process.Descendants(pid) {
				_ = syscall.Kill(command, syscall.SIGKILL)
			}
		}
	}
}

// activityOf returns a text that changes while processes compute, write or exit.
func activityOf(pids []int) string {
	var text strings.Builder
	for _, pid := range pids {
		io, _ := process.IO(pid) // it may have exited
		stat, _ := process.Stat(pid)
		fmt.Fprintln(&text, pid, io, stat.UTime, stat.STime)
	}
	return text.String()
}
