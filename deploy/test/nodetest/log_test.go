package nodetest

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

// script returns the configuration of a node that is a shell script.
func script(text string) Config { return Config{Command: []string{"sh", "-c", text}} }

const staysUp = `echo 'msg="node is up" listen=127.0.0.1:1' >&2; exec sleep 600`

// A node logs a call before it answers, so a test that has the answer expects the line at once.
func TestLogDoesNotLag(t *testing.T) {
	n, err := Start(t.Context(), script(staysUp))
	if err != nil {
		t.Fatal(err)
	}
	defer n.Kill9()
	stderr, err := os.OpenFile(fmt.Sprintf("/proc/%d/fd/2", n.Pid()), os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer stderr.Close()
	for i := range 2 * logLines {
		line := fmt.Sprint("line ", i)
		if _, err := fmt.Fprintln(stderr, line); err != nil {
			t.Fatal(err)
		}
		if log := n.Log(); !strings.HasSuffix(log, line) || strings.Count(log, "\n") >= logLines {
			t.Fatalf("after %q the log is:\n%s", line, log)
		}
	}
}

func TestRestartIgnoresTheEarlierStart(t *testing.T) {
	n, err := Start(t.Context(), script(staysUp))
	if err != nil {
		t.Fatal(err)
	}
	n.Kill9()
	n.cfg = script("sleep 0.1; echo broken >&2; exit 1")
	if err := n.StartAgain(t.Context()); err == nil || !strings.HasSuffix(err.Error(), "listen=127.0.0.1:1\nbroken") {
		t.Errorf("got %v, want an error with the log of both starts", err)
	}
}
