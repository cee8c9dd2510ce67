package e2e

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"everpage/deploy/test/nodetest"
)

// inZone makes an everpage command for a caller in a time zone.
func inZone(t *testing.T, n *nodetest.Node, zone string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(t.Context(), everpage, append([]string{"--server", n.Address()}, args...)...)
	cmd.Env = append(os.Environ(), "PGTZ="+zone)
	return cmd
}

// onTerminal runs a command with a pseudo-terminal as its input, its output or both, and types an answer.
func onTerminal(t *testing.T, cmd *exec.Cmd, input, output bool, answer string) (shown string, code int) {
	t.Helper()
	master, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	noError(t, err)
	defer master.Close()
	noError(t, unix.IoctlSetPointerInt(int(master.Fd()), unix.TIOCSPTLCK, 0))
	number, err := unix.IoctlGetInt(int(master.Fd()), unix.TIOCGPTN)
	noError(t, err)
	terminal, err := os.OpenFile("/dev/pts/"+strconv.Itoa(number), os.O_RDWR|unix.O_NOCTTY, 0)
	noError(t, err)
	cmd.Stderr = terminal
	if input {
		cmd.Stdin = terminal
	}
	if output {
		cmd.Stdout = terminal
	}
	_, err = master.WriteString(answer + "\n")
	noError(t, err)
	noError(t, cmd.Start())
	noError(t, terminal.Close())
	all, _ := io.ReadAll(master) // ends with EIO when the command has exited
	err = cmd.Wait()
	if cmd.ProcessState == nil {
		t.Fatal(err)
	}
	return string(all), cmd.ProcessState.ExitCode()
}

// What people type means what they meant, or is refused with the cause.
func TestWhatPeopleType_Slow(t *testing.T) {
	t.Parallel()
	const primaryZone = "Asia/Kolkata" // its abbreviation, IST, is ambiguous
	s := newPrimary(t, map[string]string{"autovacuum": "off", "timezone": primaryZone, "log_timezone": primaryZone, "log_line_prefix": "%m "})
	n := newNode(t)
	attach(t, n, s)
	s.MustSQL(t, "postgres", "create role app superuser login password 'secret'", "create table orders as select generate_series(1, 10) as id")
	s.MustSQL(t, "postgres", "select pg_sleep(0.01)", "do $$ begin raise warning 'before the accident'; end $$")
	between := time.Now()
	accident := s.MustSQL(t, "postgres", "delete from orders where id > 6 returning pg_current_xact_id()::xid")[0][0]
	caughtUp(t, n, s)
	before := lsn(t, n, "--xid", accident, "--before").LSN
	logged := regexp.MustCompile(`(?m)^(.*) WARNING: +before the accident`).FindStringSubmatch(s.LogTail())
	if logged == nil {
		t.Fatalf("the log lacks the warning:\n%s", s.LogTail())
	}
	bare := strings.TrimSuffix(logged[1], " IST")

	t.Run("commands", func(t *testing.T) {
		for _, c := range []struct{ zone, text, note, warning string }{
			{"UTC", logged[1], "+05:30", ""},
			{"UTC", " " + bare + " Asia/Calcutta\n", "+05:30", ""},
			{primaryZone, bare, "(time zone Asia/Kolkata)", ""},
			{"UTC", between.UTC().Format("Jan 2 15:04:05.000000"), "(time zone UTC)", "the primary's time zone is Asia/Kolkata"},
		} {
			for _, args := range [][]string{{"--time", c.text}, {c.text}} {
				cmd := inZone(t, n, c.zone, append([]string{"lsn", "-o", "json"}, args...)...)
				var stderr bytes.Buffer
				cmd.Stderr = &stderr
				var got resolved
				out, err := cmd.Output()
				if err == nil {
					err = json.Unmarshal(out, &got)
				}
				if err != nil || got.LSN != before || !strings.Contains(got.Note, c.note) || !strings.Contains(stderr.String(), c.warning) || (stderr.Len() == 0) != (c.warning == "") {
					t.Errorf("lsn %q in %s: %+v, %v, want %s\n%s", args, c.zone, got, err, before, &stderr)
				}
			}
		}
		for _, args := range [][]string{{"rel", "list", "--time"}, {"wal", "stats", "--from"}, {"bisect", "--query", "select 1", "--clones", t.TempDir(), "--from"}} {
			cmd := inZone(t, n, "UTC", append(args, bare)...)
			out, _ := cmd.CombinedOutput()
			if cmd.ProcessState.ExitCode() != 2 || !bytes.Contains(out, []byte("in the future")) || !bytes.Contains(out, []byte(bare[:16])) || !bytes.Contains(out, []byte(primaryZone)) {
				t.Errorf("%q with the log's time in another zone: exit code %d\n%s", args, cmd.ProcessState.ExitCode(), out)
			}
		}
		if out, err := inZone(t, n, primaryZone, "rel", "size", "postgres.public.orders", "--quiet", "--time", bare).CombinedOutput(); err != nil || !bytes.Contains(out, []byte("+05:30")) {
			t.Errorf("--quiet hides the zone: %v\n%s", err, out)
		}
		for _, text := range []string{"before transaction " + accident, "before-xid-" + accident, "Before " + accident} {
			if got := lsn(t, n, text); got.LSN != before {
				t.Errorf("%s is %s, want %s", text, got.LSN, before)
			}
		}
		refused(t, n, 2, []string{`"CST" is ambiguous`}, "lsn", bare+" CST")
		refused(t, n, 3, []string{`no restore point is named "deploy"`}, "lsn", "deploy")
		refused(t, n, 4, []string{"1h is", "before the base backup"}, "lsn", "1h")
	})

	t.Run("sql", func(t *testing.T) {
		port := newCloneHome(t, n).serveSQL(t, n)
		count := func(moment, zone, rows string) {
			t.Helper()
			want(t, fmt.Sprintf("host=127.0.0.1 port=%d user=app password=secret dbname='postgres@%s' %s", port, moment, zone), "select count(*) from orders", rows)
		}
		count(logged[1], "TimeZone=UTC", "10")
		count(bare, "", "10")
		count(between.UTC().Format("2006-01-02_15:04:05.000000"), "TimeZone=UTC", "10")
		count("before transaction "+accident, "", "10")
		count("now", "", "6")
	})

	t.Run("restore points win", func(t *testing.T) {
		for _, name := range []string{"now", "1h", "18:35", "latest", accident} {
			point := parseLSN(t, s.MustSQL(t, "postgres", "select pg_create_restore_point('"+name+"')")[0][0])
			s.MustSQL(t, "postgres", "create table \"after "+name+"\" ()")
			caughtUp(t, n, s)
			if got := lsn(t, n, name); got.LSN != point {
				t.Errorf("%s is %s, want the restore point at %s", name, got.LSN, point)
			}
		}
		if end, got := caughtUp(t, n, s), lsn(t, n, "--time", "now"); got.LSN < end {
			t.Errorf("--time now is %s, want at least %s", got.LSN, end)
		}
	})

	t.Run("locked rows", func(t *testing.T) {
		s.MustSQL(t, "postgres", "create table states as select generate_series(1, 7) as id",
			"select from states where id = 2 for update", "select from states where id = 3 for key share",
			"begin; select from states where id = 4 for share; savepoint s; select from states where id = 4 for update; commit", // a multixact
			"delete from states where id = 5", "update states set id = 8 where id = 6", "begin; delete from states where id = 7; rollback", "create table flushed ()")
		var page struct {
			Items []struct{ Tuple struct{ State string } }
		}
		if err := n.JSON(t.Context(), &page, "page", "get", "postgres.public.states", "0", "--lsn", caughtUp(t, n, s).String()); err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, item := range page.Items {
			got = append(got, item.Tuple.State)
		}
		if want := ",locked,locked,locked,deleted,updated,rolled back,"; strings.Join(got, ",") != want {
			t.Errorf("the rows are %q, want %q", got, want)
		}
	})

	t.Run("retention", func(t *testing.T) {
		var info struct {
			Branches []struct {
				Oldest string `json:"oldest_time"`
			}
		}
		out, err := inZone(t, n, "UTC", "info", "-o", "json").Output()
		if err != nil || json.Unmarshal(out, &info) != nil {
			t.Fatalf("info: %v\n%s", err, out)
		}
		eventually(t, "the history is older than a second", func() (bool, string) { return time.Since(between) > 2*time.Second, "" })
		refused(t, n, 2, []string{"M is ambiguous"}, "retention", "set", "1M")
		for i, c := range []struct {
			retention, answer string
			named, asked      bool
			kept              string
		}{
			{"1 month", "n", false, false, "30d"}, // nothing is as old
			{"1s", "n", true, true, "30d"},
			{"1kB", "", true, true, "30d"},
			{"1s", "y", true, true, "1s"},
			{"2s", "n", false, false, "2s"}, // longer
		} {
			shown, code := onTerminal(t, inZone(t, n, "UTC", "retention", "set", c.retention), true, true, c.answer)
			if strings.Contains(shown, "history from "+info.Branches[0].Oldest+" to ") != c.named || strings.Contains(shown, "[y/N]") != c.asked || (code == 1) != (c.asked && c.answer != "y") {
				t.Errorf("step %d: exit code %d\n%s", i, code, shown)
			}
			if got := n.Must(t, "retention", "show"); !strings.HasPrefix(got, "retention "+c.kept+"\n") {
				t.Errorf("step %d: want a retention of %s:\n%s", i, c.kept, got)
			}
		}
		// Scripts and --yes are told, but not asked.
		for _, c := range []struct{ input, output, yes bool }{{true, false, false}, {false, true, false}, {true, true, true}} {
			n.Must(t, "retention", "set", "forever")
			s.MustSQL(t, "postgres", "insert into orders values (0)", "insert into orders select generate_series(1, 1000)")
			caughtUp(t, n, s)
			shown, code := onTerminal(t, inZone(t, n, "UTC", "retention", "set", "1kB", fmt.Sprintf("--yes=%t", c.yes)), c.input, c.output, "n")
			if code != 0 || !strings.Contains(shown, "With a retention of 1kB of WAL, the history from") || strings.Contains(shown, "[y/N]") {
				t.Errorf("%+v: exit code %d\n%s", c, code, shown)
			}
		}
	})
}
