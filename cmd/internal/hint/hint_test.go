package hint

import (
	"cmp"
	"errors"
	"log/slog"
	"strings"
	"testing"
)

func TestFor(t *testing.T) {
	for text, want := range map[string]string{
		`run "everpage detach" first`:                            `run "everpage detach --source b" first`,
		`run everpage attach CONNINFO --new-history, which`:      `run everpage attach --source b CONNINFO --new-history, which`,
		`"everpage history undrop 3" or "everpage history list"`: `"everpage history undrop --source b 3" or "everpage history list --source b"`,
		`"everpage info", or use --source`:                       `"everpage info --source b", or use --source`,
		`everpage gc or everpage du --source a`:                  `everpage gc --source b or everpage du --source a`,
		`everpage prove; systemctl enable everpage-prove.timer`:  `everpage prove --source b; systemctl enable everpage-prove@b.timer`,

		`run "everpage detach --source other" first`:                     "",
		`everpage rescue --table t --source=b`:                           "",
		`"everpage node remove x", "everpage clone rm x", everpage sql`:  "",
		`everpage base backup, everpage pages, everpage source rm x`:     "",
		`the table myeverpage check, the directory /var/lib/everpage/du`: "",
	} {
		want = cmp.Or(want, text)
		if got := For("b", text); got != want || For("b", got) != want || For("", text) != text {
			t.Errorf("%s\n got %s\nwant %s", text, got, want)
		}
	}
}

func TestForBranch(t *testing.T) {
	for text, want := range map[string]string{
		`run "everpage info"`:                         `run "everpage info --branch m"`,
		`run "everpage info --source m"`:              `run "everpage info --branch m"`,
		`everpage rescue t --branch m`:                "",
		`everpage du --source m-2; use --branch main`: "",
	} {
		if got := ForBranch("m", text); got != cmp.Or(want, text) {
			t.Errorf("%s\n got %s", text, got)
		}
	}
}

func TestLogger(t *testing.T) {
	var out strings.Builder
	log := Logger(slog.New(slog.NewTextHandler(&out, nil)), "b").With("node", 1)
	log.Warn("run everpage gc", "error", errors.New("see everpage info"), "next", "everpage repair", "count", 3)
	const want = `msg="run everpage gc --source b" node=1 error="see everpage info --source b" next="everpage repair --source b" count=3`
	if !strings.Contains(out.String(), want) {
		t.Errorf("got %s\nwant %s", &out, want)
	}
}
