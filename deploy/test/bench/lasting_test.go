package main

import (
	"bufio"
	"context"
	"errors"
	"os/exec"
	"strings"
	"testing"
	"testing/synctest"

	"everpage/deploy/test/pgtest"
)

// Each way to read a copy notices a single row that differs from the primary's.
func TestWrongAnswer(t *testing.T) {
	ctx, s := t.Context(), pgtest.New(t, pgtest.Config{})
	load, err := readShop("")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.Psql(ctx, "postgres", load.schema, map[string]string{"orders": "50"}); err != nil {
		t.Fatal(err)
	}
	l := &lasting{bench: &bench{}, plan: plan{workload: load, tableRows: 50, keys: 20}, primary: s}
	m, err := l.record(ctx)
	if err == nil {
		m.digest, err = digest(ctx, s)
	}
	if err != nil {
		t.Fatal(err)
	}
	r := replica{server: s, load: load, moment: m}
	read := func() map[string]error {
		_, byKey := r.otherRows(ctx)
		_, scan := r.scan(ctx)
		return map[string]error{"by key": byKey, "scan": scan, "digest": r.verify(ctx)}
	}
	for way, err := range read() {
		if err != nil {
			t.Errorf("%s, before the change: %v", way, err)
		}
	}
	s.MustSQL(t, "postgres", addOne(numbered(int(m.keys[7]), int(m.keys[7]), 1)))
	for way, err := range read() {
		if err == nil || !strings.Contains(err.Error(), "WRONG ANSWER") {
			t.Errorf("%s, after the change: %v", way, err)
		}
	}
}

// The usage of a server includes its processes, whether they still run or have ended.
func TestUsageOfDescendants(t *testing.T) {
	cmd := exec.Command("sh", "-c", "head -c 3000000 /dev/zero >/dev/null; (head -c 4000000 /dev/zero >/dev/null; echo; read line); true")
	stdin, err1 := cmd.StdinPipe()
	stdout, err2 := cmd.StdoutPipe()
	if err := errors.Join(err1, err2, cmd.Start()); err != nil {
		t.Fatal(err)
	}
	defer cmd.Wait()
	defer stdin.Close()
	if _, err := bufio.NewReader(stdout).ReadByte(); err != nil {
		t.Fatal(err)
	}
	if u, err := usageOf(cmd.Process.Pid); err != nil || u.written < 7e6 || u.written > 7.1e6 {
		t.Errorf("got %+v and %v, want 7 MB written", u, err)
	}
}

func TestAStepFails(t *testing.T) {
	failure, ran := errors.New("no disk"), false
	err := steps(t.Context(), func(context.Context) error { return failure }, func(context.Context) error { ran = true; return nil })
	if !errors.Is(err, failure) || !ran {
		t.Errorf("got error %v; the next step ran: %v", err, ran)
	}
}

func TestAStepSaysThatItTimedOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		err := steps(t.Context(), func(ctx context.Context) error {
			<-ctx.Done()
			return errors.New("signal: killed")
		})
		if err == nil || !strings.Contains(err.Error(), "timed out after") {
			t.Errorf("the error is %v", err)
		}
	})
}
