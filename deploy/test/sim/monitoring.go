package sim

// This file looks at nodes as a monitoring system does.

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
)

func (m *machine) get(path string) (code int, body string) {
	transport := &http.Transport{DialContext: m.w.network.Host(clientIP).DialContext, DisableKeepAlives: true}
	client := http.Client{Transport: transport, Timeout: commandTimeout}
	response, err := client.Get("http://" + m.ip + ":41004" + path)
	m.w.must(err)
	defer response.Body.Close()
	content, err := io.ReadAll(response.Body)
	m.w.must(err)
	return response.StatusCode, strings.TrimSpace(string(content))
}

func (w *world) printProbes(a *arguments) []string {
	m := a.machine()
	var answers []string
	for _, path := range []string{"/livez", "/healthz", "/readyz"} {
		code, body := m.get(path)
		answers = append(answers, fmt.Sprint(path, " ", code, " ", body))
	}
	return []string{strings.Join(answers, ", ")}
}

func (w *world) printMetrics(a *arguments) (lines []string) {
	code, body := a.machine().get("/metrics")
	if code != http.StatusOK {
		w.failf("/metrics: %s", body)
	}
	wanted := strings.Split(a.next(), ",")
	for line := range strings.SplitSeq(body, "\n") {
		name := line[:strings.IndexAny(line, "{ ")]
		if slices.Contains(wanted, strings.TrimPrefix(name, "everpage_")) {
			lines = append(lines, line)
		}
	}
	return lines
}

// printReadable prints a node's readable LSN relative to the end of the only primary's WAL. The LSN itself depends on the
// minor release of PostgreSQL that recorded the WAL.
func (w *world) printReadable(a *arguments) (lines []string) {
	end := a.source().primary().End()
	for _, line := range w.printMetrics(&arguments{w: w, words: []string{a.next(), "readable_lsn_bytes"}}) {
		_, value, _ := strings.Cut(line, " ")
		readable, err := strconv.ParseFloat(value, 64)
		w.must(err)
		lines = append(lines, fmt.Sprintf("readable: end%+d", int64(readable)-int64(end)))
	}
	return lines
}

// awaitTrimmed waits until all nodes have given up the history so far, as --local-history allows.
func (w *world) awaitTrimmed(a *arguments) {
	s := a.source()
	last := s.primary().Last()
	w.await("trimming the local history", healLimit, func() error {
		status, err := w.status(s.name)
		for _, n := range status.GetNodes() {
			if n.LocalHistory.GetStartLsn() <= uint64(last.LSN) {
				return fmt.Errorf("%s still has %s: %v", n.Name, describe(last), n.LocalHistory)
			}
		}
		return err
	})
}
