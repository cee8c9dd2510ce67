package lint

import (
	"os"
	"regexp"
	"testing"
)

// A failure that a node retries can last, so it belongs on the duty board, which doctor reads, and not only in the log.
func TestRetriedFailuresAreReported(t *testing.T) {
	logged := regexp.MustCompile(`\.(Warn|Error)\(".*(retrying|will retry).*`)
	eachFile(t, func(path, pkg string, _ []string, test bool) {
		if test || !under(pkg, "cmd/node") {
			return
		}
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		for _, call := range logged.FindAll(text, -1) {
			t.Errorf("%s: use duty.Board.Report instead of %s", path, call)
		}
	})
}
