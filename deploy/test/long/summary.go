package main

import (
	"fmt"
	"regexp"
	"strings"
)

var (
	testSwitch  = regexp.MustCompile(`^=== (?:RUN|CONT|NAME) +(\S+)`)
	testMessage = regexp.MustCompile(`^ +\w+\.go:\d+: `)
	testFailure = regexp.MustCompile(`^ *--- FAIL: (\S+)`)
)

// summaryMessages is how many of a test's last messages are repeated.
const summaryMessages = 10

// failureSummary extracts the first lines of the failed tests' messages from the output of go test -v. There they are
// followed by the logs of servers, and mixed with those of other tests.
func failureSummary(output string) string {
	messages := map[string][]string{}
	var current string
	var summary strings.Builder
	for line := range strings.Lines(output) {
		if match := testSwitch.FindStringSubmatch(line); match != nil {
			current = match[1]
		}
		if testMessage.MatchString(line) {
			messages[current] = append(messages[current], strings.TrimSpace(line))
		}
		match := testFailure.FindStringSubmatch(line)
		if match == nil {
			continue
		}
		fmt.Fprintf(&summary, "Failed: %s\n", match[1])
		all := messages[match[1]]
		for _, message := range all[max(0, len(all)-summaryMessages):] {
			fmt.Fprintf(&summary, "    %.300s\n", message)
		}
	}
	return summary.String()
}
