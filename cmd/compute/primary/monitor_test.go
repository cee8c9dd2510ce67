package primary

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func ask(m *Monitor, method, path string) *httptest.ResponseRecorder {
	response := httptest.NewRecorder()
	m.Handler().ServeHTTP(response, httptest.NewRequest(method, path, nil))
	return response
}

func TestChecksFollowTheStateOfTheAgent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const yes, no = http.StatusOK, http.StatusServiceUnavailable
		var m Monitor
		want := func(when string, primary, ready, live int) {
			t.Helper()
			for path, status := range map[string]int{"/": primary, "/primary": primary, "/readiness": ready, "/liveness": live} {
				for _, method := range []string{http.MethodGet, http.MethodHead, http.MethodOptions} {
					if got := ask(&m, method, path); got.Code != status || got.Body.Len() > 0 {
						t.Errorf("%s: %s %s: got %d %q, want %d", when, method, path, got.Code, got.Body, status)
					}
				}
			}
		}
		want("at the start", no, no, yes)
		m.spareUntil.Store(new(time.Now().Add(spareFor)))
		want("as a spare", no, yes, yes)
		time.Sleep(spareFor)
		want("as a spare without nodes", no, no, yes)

		server := &fakeServer{}
		m.holding.Store(&holding{lock: &lock{last: lockState{validUntil: time.Now().Add(time.Second)}}, server: server, health: &health{}})
		want("while the server starts", no, no, yes)
		server.isOpen = true
		want("as the holder", yes, yes, yes)
		time.Sleep(time.Second)
		want("once the lock has expired", no, no, yes)

		m.progress.expect(stepLimit)
		time.Sleep(stepLimit + time.Second)
		want("while the loop hangs", no, no, no)
	})
}

func TestMonitorServesNothingElse(t *testing.T) {
	if got := ask(new(Monitor), http.MethodGet, "/replica").Code; got != http.StatusNotFound {
		t.Errorf("an unknown check: got %d", got)
	}
	if got := ask(new(Monitor), http.MethodPost, "/primary").Code; got != http.StatusMethodNotAllowed {
		t.Errorf("POST: got %d", got)
	}
}

func TestMetricsShowTheSilenceOfEachPart(t *testing.T) {
	var m Monitor
	h := &health{silence: map[Part]time.Duration{PartMount: 7 * time.Second}}
	m.holding.Store(&holding{lock: &lock{last: lockState{validUntil: time.Now().Add(time.Hour)}}, server: &fakeServer{isOpen: true}, health: h})
	text := ask(&m, http.MethodGet, "/metrics").Body.String()
	for _, line := range []string{"primary 1", "ready 1", `silent_seconds{part="mount"} 7`, `silent_seconds{part="disk"} 0`} {
		if !strings.Contains(text, "\neverpage_machine_"+line+"\n") {
			t.Errorf("%q is missing from:\n%s", line, text)
		}
	}
}
