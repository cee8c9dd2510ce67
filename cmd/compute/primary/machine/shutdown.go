package machine

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"syscall"
	"time"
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
	s.process.ShutDown()
	go s.hurry()
}

func (s *server) hurry() {
	began := time.Now()
	activity, changed := "", began
	for {
		select {
		case <-s.exited:
			return
		case <-time.After(hurryPoll):
		}
		if time.Since(began) < consumerWait {
			continue
		}
		children := descendants(s.cmd.Process.Pid)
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
		title, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)) // it may have exited
		match := waiting.FindStringSubmatch(strings.ReplaceAll(string(title), "\x00", " "))
		switch {
		case match == nil:
		case match[1] == "walsender":
			_ = syscall.Kill(pid, syscall.SIGTERM) // it may have exited
		default:
			_ = syscall.Kill(pid, syscall.SIGTERM)
			for _, command := range descendants(pid) {
				_ = syscall.Kill(command, syscall.SIGKILL)
			}
		}
	}
}

// activityOf returns a text that changes while processes compute, write or exit.
func activityOf(pids []int) string {
	const userTime, systemTime = 11, 12 // fields of stat after the command's name, from 0
	var text strings.Builder
	for _, pid := range pids {
		io, _ := os.ReadFile(fmt.Sprintf("/proc/%d/io", pid)) // it may have exited
		fmt.Fprint(&text, pid, string(io))
		if fields := statOf(pid); len(fields) > systemTime {
			fmt.Fprint(&text, fields[userTime], fields[systemTime])
		}
	}
	return text.String()
}
