package e2e

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

// A server of the past is started and found right. An index that lacks a row is found, and so is an answer
// that the user did not expect. All who ask for the last proof hear of it.
func TestProve_Slow(t *testing.T) {
	t.Parallel()
	http := fmt.Sprintf("127.0.0.1:%d", freePort(t))
	n := newNode(t, "--http", http)
	s := shopPrimary(t, n)
	h := newCloneHome(t, n)
	type result struct {
		Seed, LSN string
		Relations int
		Bytes     int64
		Total     int64 `json:"total_bytes"`
		Skipped   []string
		Failures  []string
	}
	prove := func(code int, args ...string) (v result) {
		t.Helper()
		r := n.Run(t.Context(), append([]string{"prove", "-o", "json", "--clones", h.Dir}, args...)...)
		if err := json.Unmarshal([]byte(r.Stdout), &v); err != nil || r.Code != code {
			t.Fatalf("everpage prove %q: exit code %d, want %d, %v: %s%s", args, r.Code, code, err, r.Stdout, r.Stderr)
		}
		t.Logf("%+v", v)
		return v
	}
	var info struct {
		Proof struct {
			LSN, By, Failure string
			Seconds          float64
		}
	}
	told := func() {
		t.Helper()
		info.Proof.Failure = ""
		noError(t, n.JSON(t.Context(), &info, "info"))
	}

	v := prove(0, "--database", "shop", "--query", "select count(*) >= 0 from pg_class")
	if v.Relations < 100 || v.Bytes == 0 || v.Bytes != v.Total || len(v.Skipped)+len(v.Failures) > 0 {
		t.Errorf("a healthy history: %+v", v)
	}
	told()
	if info.Proof.LSN != v.LSN || info.Proof.Failure != "" || info.Proof.Seconds <= 0 || info.Proof.By == "" {
		t.Errorf("everpage info tells %+v", info.Proof)
	}
	ask(t, http, "/metrics", 200, "\neverpage_proof_failed 0\n")
	v = prove(0, "--sample", "1MB")
	if again := prove(0, "--sample", "1MB", "--seed", v.Seed, "--lsn", v.LSN); fmt.Sprint(again) != fmt.Sprint(v) || v.Bytes > 1<<20 || v.Total <= 1<<20 {
		t.Errorf("the same seed gives %+v, and gave %+v", again, v)
	}

	// The function is not as immutable as it says: the index has other keys than it should have.
	s.MustSQL(t, "shop", "create table odd as select i from generate_series(1, 1000) i", "create function key(int) returns int immutable language plpgsql as 'begin return $1; end'",
		"create index odd_key on odd (key(i))")
	before := caughtUp(t, n, s).String()
	s.MustSQL(t, "shop", "create or replace function key(int) returns int immutable language plpgsql as 'begin return $1 + 5000; end'")
	after := caughtUp(t, n, s).String()
	if v := prove(0, "--lsn", before); v.LSN != before {
		t.Errorf("as of %s, want %s", v.LSN, before)
	}
	if v := prove(6, "--lsn", after); len(v.Failures) != 1 || !strings.Contains(v.Failures[0], "shop.public.odd_key") {
		t.Errorf("a corrupt index: %+v", v)
	}
	told()
	if !strings.Contains(info.Proof.Failure, "odd_key") {
		t.Errorf("everpage info tells %+v", info.Proof)
	}
	text := ask(t, http, "/metrics", 200, "\neverpage_proof_failed 1\n")
	for _, name := range []string{"everpage_proof_timestamp_seconds", "everpage_proof_duration_seconds"} {
		if !strings.Contains(text, "\n"+name+" ") {
			t.Errorf("%s is not in\n%s", name, text)
		}
	}
	if f := diagnosed(t, n, "proof", "everpage prove failed"); !strings.Contains(f.Cure, "everpage prove") || !strings.Contains(f.Cause, "odd_key") {
		t.Errorf("%+v", f)
	}

	for _, query := range []string{"select count(*) > 0, count(*) from orders", "select 1 from nothing"} {
		if v := prove(6, "--lsn", before, "--database", "shop", "--query", query); len(v.Failures) != 1 || !strings.Contains(v.Failures[0], "query") {
			t.Errorf("%s: %+v", query, v)
		}
	}
	prove(0, "--lsn", before, "--sample", "1MB")
	healthy(t, n, "after a proof that found nothing")
	if left := h.list(t); len(left) != 0 {
		t.Errorf("clones are left: %+v", left)
	}
}

// The oldest and the newest major can be checked, too. So can a table that a prepared transaction has locked.
func TestProveOtherMajors_Slow(t *testing.T) {
	t.Parallel()
	for _, major := range []pg.Major{pg.MajorFirst, pg.MajorLast} {
		t.Run(fmt.Sprint(major), func(t *testing.T) {
			t.Parallel()
			n, s := newNode(t), pgtest.New(t, pgtest.Config{Major: int(major), Settings: primarySettings()})
			s.MustSQL(t, "postgres", "create table wide (id int primary key, what text)", "alter table wide alter what set storage external",
				"insert into wide select g, repeat('x', 5000) from generate_series(1, 300) g", "create table locked as select 1 i")
			attach(t, n, s)
			s.MustSQL(t, "postgres", "begin", "lock locked", "insert into locked values (2)", "prepare transaction 'open'")
			at := caughtUp(t, n, s).String()
			bin := binOf(t, int(major))
			var v struct {
				Relations         int
				Skipped, Failures []string
			}
			noError(t, n.JSON(t.Context(), &v, "prove", "--clones", newCloneHome(t, n).Dir, "--pg-bin", bin, "--lsn", at))
			if v.Relations < 100 || len(v.Failures) > 0 || len(v.Skipped) > 0 {
				t.Errorf("%+v", v)
			}
		})
	}
}
