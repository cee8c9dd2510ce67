package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"everpage/cluster/mountmode"
	"everpage/cmd/compute/takeover"
	"everpage/deploy/test/pgtest"
	"everpage/pageapi"
)

// decodedInsert begins what test_decoding prints for a row of the table log.
const decodedInsert = "table public.log: INSERT: i[integer]:"

func createLogicalSlot(name string) string {
	return fmt.Sprintf("select pg_create_logical_replication_slot('%s', 'test_decoding')", name)
}

const (
	userSlots          = "select coalesce(string_agg(slot_name, ' ' order by slot_name), '') from pg_replication_slots where slot_name !~ '^everpage'"
	insertsOfLog       = "select n_tup_ins from pg_stat_user_tables where relname = 'log'"
	createPhysicalSlot = "select pg_create_physical_replication_slot('replica', true)"
	analyzeAdvice      = "vacuumdb --all --analyze-only"
)

// smallTakeOver returns the arguments of a command.
func (s smallSuccession) smallTakeOver(name string, flags ...string) []string {
	return s.takeOver(name, append([]string{"--mount", "--disk", smallestDisk}, flags...)...)
}

// awaitDryRun waits until a dry run prints a text, and returns all of its output.
func (s smallSuccession) awaitDryRun(text string) (out string) {
	s.t.Helper()
	eventually(s.t, "a dry run says "+text, func() (bool, string) {
		r := s.node.Run(s.t.Context(), s.smallTakeOver("dry", "--dry-run")...)
		out = r.Stdout + r.Stderr
		return r.Code == 0 && strings.Contains(out, text), out
	})
	return out
}

func wantAbsent(t *testing.T, pattern string) {
	t.Helper()
	found, err := filepath.Glob(pattern)
	if len(found) > 0 || err != nil {
		t.Errorf("these files remain: %v (error %v)", found, err)
	}
}

func TestFaultlessMoveIsBrief_Slow(t *testing.T) {
	t.Parallel()
	s := newSmallSuccession(t, everpage)
	s.primary.MustSQL(t, "postgres", createLogicalSlot("changes"), "alter system set max_slot_wal_keep_size = '20MB'", "select pg_reload_conf()")
	s.awaitDryRun("1 replication slot")
	s.wantFence(false)
	wantAbsent(t, s.dir("dry*"))

	// The nodes know neither the new port, nor the setting that only a restart applies.
	s.primary.MustSQL(t, "postgres", "alter system set max_connections = 57")
	noError(t, s.primary.Stop(withPatience(t), pgtest.Fast))
	port := freePort(t)
	text := output(t, s.node, s.smallTakeOver("second", "--advertise", fmt.Sprint("127.0.0.1:", port))...)
	if lines := strings.Count(text, "\n"); lines > 6 || strings.Contains(text, "warning") {
		t.Errorf("the move has printed %d lines, or a warning", lines)
	}
	s.replacePrimary(s.start("second", port))
	want(t, s.primary.URI("postgres"), "show max_connections", "57")
	want(t, s.primary.URI("postgres"), userSlots, "changes")
	s.unmount("first")
	noError(t, os.RemoveAll(s.dir("first.everpage")))
	s.node.Must(t, "verify")
	shows(t, s.node, 0, "doctor --clones "+s.home.Dir, "^ok +primary", "^ok +mounts", "^ok +slots", "^ok +duties")

	reader := s.dir("reader.pem")
	s.node.Must(t, "cert", "issue", "mount", "--role", "reader", "--out", reader)
	shows(t, s.node, 0, "doctor --clones "+s.home.Dir+" --tls-cert "+reader, "requires an admin's certificate", "^ok +nodes")
}

func TestDryRunReportsAllRefusals_Slow(t *testing.T) {
	t.Parallel()
	s := newSuccession(t, "node1", newNode(t)) // which has no object store
	s.awaitCatchUp()
	r := s.node.Run(t.Context(), s.takeOver("deep/next", "--mount", "--disk", "70MB", "--dry-run")...)
	if r.Code == 0 || strings.Count(r.Stdout, "refused:") != 2 {
		t.Errorf("exit code %d, want two refusals:\n%s%s", r.Code, r.Stdout, r.Stderr)
	}
	wantText(t, r.Stdout, "object store", "too small")
	if r := s.node.Run(t.Context(), s.takeOver("deep/next", "--mount", "--disk", "1GB")...); r.Code == 0 {
		t.Errorf("the take-over has succeeded:\n%s", r.Stdout)
	}
	wantAbsent(t, s.dir("deep*"))
	s.wantFence(false)
}

func TestLostSlotsAreNamed_Slow(t *testing.T) {
	t.Parallel()
	s := newSmallSuccession(t, everpage)
	for _, c := range []struct {
		name string
		mode pgtest.Mode
	}{{"crashed", pgtest.Immediate}, {"targeted", pgtest.Fast}} {
		s.primary.MustSQL(t, "postgres", createLogicalSlot("changes"), createPhysicalSlot, "insert into log values (1)")
		s.awaitDryRun("2 replication slots")
		args := s.smallTakeOver(c.name, "-o", "json")
		if c.mode == pgtest.Fast {
			args = append(args, "--lsn", flushed(t, s.primary).String())
		}
		noError(t, s.primary.Stop(withPatience(t), c.mode))
		var result struct {
			Notes    []string
			TakeOver struct {
				LostSlots []string `json:"lost_slots"`
				Warnings  []string
			} `json:"take_over"`
		}
		noError(t, json.Unmarshal([]byte(s.node.Must(t, args...)), &result))
		if !slices.Equal(result.TakeOver.LostSlots, []string{"changes", "replica"}) {
			t.Errorf("%s: %+v", c.name, result)
		}
		wantText(t, strings.Join(slices.Concat(result.Notes, result.TakeOver.Warnings), "\n"), "changes, replica", analyzeAdvice)
		s.replacePrimary(s.start(c.name, s.spare))
		want(t, s.primary.URI("postgres"), userSlots, "")
		want(t, s.primary.URI("postgres"), insertsOfLog, "0")
	}
}

// Any reader may register a mount as a primary.
func TestOnlyTheSuccessorOfATakeOverLeavesFiles_Slow(t *testing.T) {
	t.Parallel()
	s := newSuccession(t, "", newNode(t))
	ctx, client := withPatience(t), newClient(t, s.node)
	latest, err := client.Snapshot(ctx, pageapi.Position{})
	noError(t, err)
	id, mountID := takeover.NewID(mountmode.Plain)
	reportMount(t, s.node, pageapi.Mount{ID: mountID, Role: pageapi.MountPrimary, Pos: latest.Position()})
	noError(t, client.PutShutdownFiles(ctx, mountID, []byte("planted")))
	if got, err := client.GetShutdownFiles(ctx, id); len(got) > 0 || err != nil {
		t.Errorf("got %q and error %v", got, err)
	}
}

func TestMoveKeepsReferencedFiles_Slow(t *testing.T) {
	t.Parallel()
	s := newSmallSuccession(t, everpage)
	s.primary.MustSQL(t, "postgres", "create role alice login")
	dir := s.primary.DataDir()
	for name, content := range map[string]string{
		"pg_hba.conf":     "host all @blocked.txt all reject\n" + textOfFile(t, filepath.Join(dir, "pg_hba.conf")),
		"blocked.txt":     "alice\n",
		"postgresql.conf": textOfFile(t, filepath.Join(dir, "postgresql.conf")) + "include 'extra.settings'\n",
		"extra.settings":  "lock_timeout = 44s\n",
	} {
		noError(t, os.WriteFile(filepath.Join(dir, name), []byte(content), 0o644))
	}
	refused(t, s.node, 1, nil, s.smallTakeOver("first", "--dry-run")...)
	s.move("second")
	want(t, s.primary.URI("postgres"), "show lock_timeout", "44s")
	_, err := pgtest.Query(t.Context(), fmt.Sprintf("host=127.0.0.1 port=%d user=alice dbname=postgres", s.primary.Port()), "select 1")
	wantText(t, fmt.Sprint(err), "rejects connection")
}
