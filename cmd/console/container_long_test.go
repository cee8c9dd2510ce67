//go:build long

package console_test

import (
	"flag"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
)

var (
	linkCommand = flag.String("link-command", "", "shell command that prints a link to the console")
	accident    = flag.String("xid", "", "transaction that deleted 1,000 orders")
)

// TestConsoleOfContainer is run by deploy/test/package/container.sh, which provides the console, an accident and a branch.
func TestConsoleOfContainer(t *testing.T) {
	const page = "http://127.0.0.1:8430/"
	b := openBrowser(t)
	b.do(chromedp.Navigate(page))
	b.shows("#trouble", "not signed in", "everpage console --link")

	printed, err := exec.CommandContext(t.Context(), "sh", "-c", *linkCommand).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v: %s", *linkCommand, err, printed)
	}
	b.do(chromedp.Navigate(string(regexp.MustCompile(`http://\S+`).Find(printed)))) // in the same tab
	b.do(chromedp.WaitVisible(".overview"))
	b.shows("header", "Primary db")

	b.do(chromedp.Click(`nav a[href="#branches"]`))
	b.shows(".connect", "everpage branch exec dev", "everpage branch url dev")
	b.picture("container-branches")

	b.do(chromedp.Navigate(page + "#transaction?xid=" + *accident))
	b.shows(".rows", "first 50 of 1,000 rows", "customer 17")
	b.do(chromedp.Click(".undo"))
	b.shows(".outcome", "The undo script is ready", "wrote 1,000 rows")

	for len(b.complaints) > 0 {
		if complaint := <-b.complaints; !strings.HasSuffix(complaint, "/session") { // the visit without a link
			t.Errorf("the browser complains: %s", complaint)
		}
	}
}
