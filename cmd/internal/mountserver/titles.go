package mountserver

import (
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
)

// The mount has no SQL connection to its server. The titles of the server's processes (set_ps_display) tell how far a
// standby has received and replayed the WAL. They may contain the setting cluster_name.
var (
	receiverTitle = regexp.MustCompile(`^postgres: (?:.*: )?walreceiver +streaming ([0-9A-F]+)/([0-9A-F]+)$`)
	startupTitle  = regexp.MustCompile(`^postgres: (?:.*: )?startup(?: +(?:recovering|waiting for) [0-9A-F]{8}([0-9A-F]{8})([0-9A-F]{8}).*)?$`)
)

// processTitle is empty for a process that has exited or is not visible.
func processTitle(pid uint32) string {
	title, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
	return strings.TrimRight(string(title), "\x00 ")
}

// unreplayed returns the bytes from the start of the segment that is being replayed to the end of the received WAL. It is
// 0 if the titles do not tell.
func unreplayed(receiver, startup string, segmentSize int64) int64 {
	received := receiverTitle.FindStringSubmatch(receiver)
	replaying := startupTitle.FindStringSubmatch(startup)
	if received == nil || replaying == nil || replaying[1] == "" || segmentSize == 0 {
		return 0
	}
	hex := func(digits string) int64 {
		n, _ := strconv.ParseInt(digits, 16, 64) // the patterns have checked them
		return n
	}
	return (hex(received[1])-hex(replaying[1]))<<32 + hex(received[2]) - hex(replaying[2])*segmentSize
}
