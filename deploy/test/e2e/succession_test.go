package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// succession is a primary with the table log. Its nodes also know a spare host, which they try first.
type succession struct {
	t       *testing.T
	node    *nodetest.Node
	primary *pgtest.Server
	spare   int // port
	home    cloneHome
	parent  string // of the restored directories
}

const countLog = "select count(*) from log"

// newSuccession attaches a new primary, whose synchronous_standby_names are standbys.
func newSuccession(t *testing.T, standbys string, nodes ...*nodetest.Node) *succession {
	t.Helper()
	settings := map[string]string{"autovacuum": "off", "max_wal_size": "32MB", "min_wal_size": "32MB", "synchronous_standby_names": standbys}
	return newSuccessionOf(t, pgtest.Config{Port: freePort(t), Settings: primarySettings(settings)}, nodes...)
}

func newSuccessionOf(t *testing.T, primary pgtest.Config, nodes ...*nodetest.Node) *succession {
	t.Helper()
	s := &succession{t: t, node: nodes[0], spare: freePort(t), parent: filepath.Join(t.TempDir(), "restored")}
	s.primary = pgtest.New(t, primary)
	s.primary.MustSQL(t, "postgres", "set synchronous_commit = local", "create table log (i int)")
	noError(t, s.primary.MakeDir(s.parent))
	s.node.Must(t, "attach", s.conninfo(), "--wait", "--quiet")
	if len(nodes) == 3 {
		settled(t, s.node, map[string]int{"node1": 8, "node2": 8, "node3": 8})
	}
	for _, n := range nodes {
		waitState(t, n, "streaming", "")
	}
	s.home = newCloneHome(t, s.node)
	t.Cleanup(func() {
		overlays, _ := filepath.Glob(s.dir("*.everpage"))
		for _, path := range overlays {
			s.unmount(strings.TrimSuffix(filepath.Base(path), ".everpage"))
		}
	})
	return s
}

func (s *succession) conninfo() string {
	return fmt.Sprintf("host=127.0.0.1,127.0.0.1 port=%d,%d user=postgres dbname=postgres sslmode=disable target_session_attrs=read-write",
		s.spare, s.primary.Port())
}

func (s *succession) dir(name string) string { return filepath.Join(s.parent, name) }

// restore returns the arguments of a command.
func (s *succession) restore(name string, flags ...string) []string {
	return slices.Clip(slices.Concat([]string{"restore", s.dir(name), "--clones", s.home.Dir, "--quiet"}, flags))
}

func (s *succession) unmount(name string) {
	if r := s.node.Run(context.Background(), s.restore(name, "--unmount", "--force")...); r.Code != 0 {
		s.t.Errorf("could not unmount %s: %s", name, r.Stderr)
	}
}

// start runs a server on a restored directory. Port 0 is on no attached host.
func (s *succession) start(name string, port int) *pgtest.Server {
	s.t.Helper()
	return openServer(s.t, s.dir(name), pgtest.Config{Major: s.primary.Major(), Port: port, ReadyTimeout: patience})
}

// output runs a command that must succeed, and returns all that it has printed.
func output(t *testing.T, n *nodetest.Node, args ...string) string {
	t.Helper()
	r := n.Run(t.Context(), args...)
	if r.Code != 0 {
		t.Fatalf("everpage %s: exit code %d\n%s%s", strings.Join(args, " "), r.Code, r.Stdout, r.Stderr)
	}
	t.Logf("everpage %s:\n%s%s", strings.Join(args, " "), r.Stderr, r.Stdout)
	return r.Stderr + r.Stdout
}

// suggested returns the arguments of the first command in a text that starts with some words.
func suggested(t *testing.T, text, words string) []string {
	t.Helper()
	match := regexp.MustCompile(`everpage (` + words + `[^";\n]*)`).FindStringSubmatch(text)
	if match == nil {
		t.Fatalf("everpage %s is not suggested in:\n%s", words, text)
	}
	return strings.Fields(match[1])
}

func TestRehearsalIsNotFollowed_Slow(t *testing.T) {
	t.Parallel()
	s := newSuccession(t, "node1", newNode(t))
	s.node.Must(t, s.restore("rehearsal")...)
	rehearsal := s.start("rehearsal", s.spare)
	noError(t, s.primary.Restart(t.Context()))
	commitSynchronously(t, s.primary)
	commit(t, s.primary, 1, 3)
	s.node.Must(t, "attach", s.conninfo())
	want(t, s.home.create(t, "latest").URI, countLog, "3")
	want(t, rehearsal.URI("postgres"), "select count(*) from pg_replication_slots", "0")

	noError(t, s.primary.Stop(t.Context(), pgtest.Fast))
	cure := diagnosed(t, s.node, "primary", "follow none").Cure
	refused(t, s.node, 1, []string{"without --in-place", "--accept"}, "attach", s.conninfo())
	onBranch(t, s.node, 1, 1)
	wantText(t, output(t, s.node, suggested(t, cure, "attach")...), "lacks 4 commits")
	onBranch(t, s.node, 2, 2)
	commit(t, rehearsal, 1, 1)
	compareStopped(t, s.node, rehearsal)
}

// The old primary goes on after restore --in-place, which the environment cannot turn into a take-over.
func TestAttachNamesCommitsLeftBehind_Slow(t *testing.T) {
	t.Parallel()
	s := newSuccession(t, "node1", newNode(t))
	runWithEnv(t, "EVERPAGE_TAKE_OVER=true", s.restore("next", "--in-place", "--mount", "--server", s.node.Address())...)
	commitSynchronously(t, s.primary)
	xids := commit(t, s.primary, 1, 19)
	noError(t, s.primary.Kill9(t.Context()))
	next := s.start("next", s.spare)
	wantText(t, diagnosed(t, s.node, "primary", "follow none").Cause, "lacks later commits")

	text := output(t, s.node, "attach", next.URI("postgres"))
	wantText(t, text, "lacks 20 commits of lineage 1, from 20")
	wantText(t, output(t, s.node, suggested(t, text, "info")...), xids[0], xids[18])
	created := output(t, s.node, append(suggested(t, text, "clone create"), "--clones", s.home.Dir)...)
	want(t, regexp.MustCompile(uriPattern).FindString(created), countLog, "19")
	commitSynchronously(t, next)
}

func TestLossyFailoverIsReported_Slow(t *testing.T) {
	t.Parallel()
	p, n := newPair(t, 0, nil), newNode(t)
	p.primary.MustSQL(t, "postgres", "create table log (i int)")
	n.Must(t, "attach", p.conninfo(), "--wait", "--quiet")
	p.cut()
	commit(t, p.primary, 1, 3)
	beforeFailover := time.Now().UTC().Format("2006-01-02T15:04:05.000000Z")
	waitReadable(t, n, flushed(t, p.primary))
	noError(t, p.primary.Kill9(t.Context()))
	p.promote()
	onBranch(t, n, 2, 2)
	shows(t, n, 0, "lsn --time "+beforeFailover, "use --branch 1 to include them|was on lineage 1")
	shows(t, n, 0, "status", "lacks 3 commits of lineage 1, from 20.*everpage info")
	awaitDoctorText(t, n, "lacks 3 commits of lineage 1")
}

func TestSuccessorHasLateSettings_Slow(t *testing.T) {
	t.Parallel()
	began := time.Now()
	s := newSuccession(t, "", newNode(t))
	admin, _, err := newClient(t, s.node).Admin(t.Context())
	noError(t, err)
	// A restore would request a capture itself, so the test only watches their age.
	awaitCaptureAfter := func(moment time.Time) {
		t.Helper()
		eventually(t, "the node captures the configuration", func() (bool, string) {
			limit := time.Since(moment)
			status, err := admin.Status(t.Context(), &pb.StatusRequest{})
			noError(t, err)
			age := status.Nodes[0].GetHealth().ConfigurationSeconds
			return age != nil && *age < limit.Seconds(), status.Nodes[0].String()
		})
	}
	awaitCaptureAfter(began) // or the first capture could pass for the one that follows the change
	changed := time.Now()
	setSynchronous(t, s.primary, "node1")
	eventually(t, "the node notices the setting", func() (bool, string) {
		contact, _ := os.ReadFile(filepath.Join(s.node.Data(), "contact.json"))
		return strings.Contains(string(contact), "node1"), string(contact)
	})
	noticed := time.Now()
	awaitCaptureAfter(changed)
	if took := time.Since(noticed); took > 30*time.Second {
		t.Errorf("the capture came %s later, like a periodic one", took)
	}
	noError(t, s.primary.Kill9(t.Context()))
	shows(t, s.node, 0, strings.Join(s.restore("next", "--in-place"), " "), `captured last, \d+s ago`)
	want(t, s.start("next", s.spare).URI("postgres"), "show synchronous_standby_names", "node1")
}

// A promoted standby takes the timeline number of a rehearsal, whose host is listed first.
func TestRehearsalOnMainsTimelineSuppliesNoSettings_Slow(t *testing.T) {
	t.Parallel()
	s := newSuccession(t, "", newNode(t))
	s.node.Must(t, s.restore("rehearsal")...)
	reconfigure(t, s.start("rehearsal", s.spare), "work_mem", "77MB")

	noError(t, os.WriteFile(filepath.Join(s.primary.DataDir(), "standby.signal"), nil, 0o644))
	noError(t, s.primary.Restart(t.Context()))
	s.primary.MustSQL(t, "postgres", "select pg_promote()")
	onBranch(t, s.node, 2, 2)
	reconfigure(t, s.primary, "work_mem", "9MB")
	waitValue(t, s.primary, "show work_mem", "9MB")
	commit(t, s.primary, 1, 3)

	s.node.Must(t, s.restore("copy")...)
	copied := s.start("copy", 0).URI("postgres")
	want(t, copied, "show work_mem", "9MB")
	want(t, copied, countLog, "3")
}
