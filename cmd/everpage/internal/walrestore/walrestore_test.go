package walrestore

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"everpage/pageapi"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/waltest"
)

const name = "000000020000000000000001"

// segment crafts a segment file with records of these sizes. A size of 0 is a switch.
func segment(number uint64, sizes ...int) []byte {
	b := waltest.New(waltest.Options{Timeline: 2, Segment: number})
	for _, size := range sizes {
		if size == 0 {
			b.Switch()
		} else {
			b.AddRecord(wal.RmXLOG, 0x20, 0, nil, bytes.Repeat([]byte{1}, size))
		}
	}
	file := make([]byte, wal.MinSegmentSize)
	copy(file, b.Bytes())
	return file
}

// server makes the data directory of a running server with a signal file.
func server(t *testing.T, signal string) string {
	dir := t.TempDir()
	if err := os.Mkdir(filepath.Join(dir, "pg_wal"), 0o700); err != nil {
		t.Fatal(err)
	}
	write(t, filepath.Join(dir, "postmaster.pid"), []byte("4711\n"+dir+"\n1700000000\n"))
	write(t, filepath.Join(dir, signal), nil)
	return dir
}

func write(t *testing.T, path string, content []byte) {
	t.Helper()
	if err := os.WriteFile(path, content, 0o600); err != nil {
		t.Fatal(err)
	}
}

// restore does what PostgreSQL does with a restore_command, and returns what it makes of the exit code.
func restore(t *testing.T, dir, name string, fetched []byte, fetchErr error) string {
	t.Helper()
	path := filepath.Join(dir, "pg_wal", segmentTarget)
	err := Request{
		Caller: CallerOf(path), Name: name, Path: path, Warn: func(error) {},
		Fetch: func(context.Context) (pageapi.WALContent, error) { return pageapi.WALContent{Data: fetched}, fetchErr },
	}.Run(t.Context())
	switch {
	case errors.Is(err, ErrMissing):
		return "missing"
	case err != nil:
		return "fatal"
	}
	if err := os.Rename(path, filepath.Join(dir, "pg_wal", name)); err != nil {
		t.Fatal(err)
	}
	return "restored"
}

func TestOwnWALIsNeverLost(t *testing.T) {
	short, long, finished := segment(1, 100), segment(1, 100, 20000), segment(1, 100, 20000, 0)
	spanning, other, recycled := segment(1, 100, 2<<20), segment(1, 200), segment(7, 300, 50000)
	away, removed, none := pageapi.Errorf(pageapi.Unavailable, "away"), pageapi.Errorf(pageapi.OutOfWindow, "removed"), pageapi.Errorf(pageapi.NotFound, "none")
	history, rival, unused := []byte("1\t0/500\tx\n"), []byte("1\t0/600\tx\n"), wal.History{Timeline: 3}.File(2)
	type result struct {
		answer string
		file   []byte // in pg_wal afterwards
	}
	for _, c := range []struct {
		what, name        string
		own, fetched      []byte
		err               error
		standby, recovery result
	}{
		{"nodes behind", name, long, short, nil, result{"missing", long}, result{"restored", long}},
		{"nodes behind a finished segment", name, finished, short, nil, result{"missing", finished}, result{"restored", finished}},
		{"nodes ahead", name, short, long, nil, result{"missing", long}, result{"restored", long}},
		{"new", name, nil, short, nil, result{"missing", short}, result{"restored", short}},
		{"recycled", name, recycled, short, nil, result{"missing", short}, result{"restored", short}},
		{"finished by a switch", name, short, finished, nil, result{"restored", finished}, result{"restored", finished}},
		{"finished by a long record", name, short, spanning, nil, result{"restored", spanning}, result{"restored", spanning}},
		{"another line", name, other, finished, nil, result{"missing", other}, result{"fatal", other}},
		{"one node away", name, short, long, away, result{"missing", long}, result{"fatal", short}},
		{"all nodes away", name, short, nil, away, result{"missing", short}, result{"fatal", short}},
		{"removed", name, nil, nil, removed, result{"missing", nil}, result{"fatal", nil}},
		{"removed, but in the base backup", name, finished, nil, removed, result{"missing", finished}, result{"missing", finished}},
		{"not written yet", name, nil, nil, none, result{"missing", nil}, result{"missing", nil}},
		{"placeholder for a known history", "00000002.history", history, unused, nil, result{"restored", history}, result{"restored", history}},
		{"history for a placeholder", "00000002.history", unused, history, nil, result{"restored", history}, result{"restored", history}},
		{"history of another line", "00000002.history", history, rival, nil, result{"missing", history}, result{"fatal", history}},
	} {
		for signal, want := range map[string]result{"standby.signal": c.standby, "recovery.signal": c.recovery} {
			dir := server(t, signal)
			path := filepath.Join(dir, "pg_wal", c.name)
			if c.own != nil {
				write(t, path, c.own)
			}
			answer := restore(t, dir, c.name, c.fetched, c.err)
			if file, _ := os.ReadFile(path); answer != want.answer || !bytes.Equal(file, want.file) {
				t.Errorf("%s, with %s: %s, want %s; the right file is in pg_wal: %t", c.what, signal, answer, want.answer, bytes.Equal(file, want.file))
			}
		}
	}
}

// A standby reads prepared transactions from the file of the timeline on which it has replayed them.
func TestParentTimelineGetsItsLastSegment(t *testing.T) {
	const child = "000000030000000000000001"
	short, forked, abandoned := segment(1, 100), segment(1, 100, 20000), segment(1, 100, 20000, 300)
	other, continued := segment(1, 200), segment(1, 100, 20000, 400)
	fork := wal.SegmentSize(wal.MinSegmentSize).Start(1) + pg.LSN(wal.MeasureSegment(name, forked).End)
	for what, c := range map[string]struct{ own, want []byte }{
		"absent":       {nil, forked},
		"short":        {short, forked},
		"beyond it":    {abandoned, abandoned},
		"another line": {other, other},
	} {
		dir := server(t, "standby.signal")
		write(t, filepath.Join(dir, "pg_wal", "00000003.history"), []byte("1\t0/500\tx\n2\t"+fork.String()+"\tx\n"))
		path := filepath.Join(dir, "pg_wal", name)
		if c.own != nil {
			write(t, path, c.own)
		}
		restore(t, dir, child, continued, nil)
		if file, _ := os.ReadFile(path); !bytes.Equal(file, c.want) {
			t.Errorf("%s: the parent's file is wrong", what)
		}
		_, err := os.Stat(filepath.Join(dir, "pg_wal", "archive_status", name+".done"))
		if isMarked := err == nil; isMarked != (c.own == nil) {
			t.Errorf("%s: it is marked as archived: %t", what, isMarked)
		}
	}
}

func TestStandbyGetsOnlyConfirmedWAL(t *testing.T) {
	confirmed, all := segment(1, 100), segment(1, 100, 20000, 0)
	tail := len(all) - wal.MeasureSegment(name, confirmed).End
	for _, c := range []struct {
		signal      string
		unconfirmed int
		want        []byte
	}{{"standby.signal", tail, confirmed}, {"standby.signal", len(all), nil}, {"recovery.signal", tail, all}} {
		dir := server(t, c.signal)
		path := filepath.Join(dir, "pg_wal", segmentTarget)
		fetch := func(context.Context) (pageapi.WALContent, error) {
			return pageapi.WALContent{Data: bytes.Clone(all), Unconfirmed: c.unconfirmed}, nil
		}
		err := Request{Caller: CallerOf(path), Name: name, Path: path, Fetch: fetch}.Run(t.Context())
		if errors.Is(err, ErrMissing) {
			path = filepath.Join(dir, "pg_wal", name)
		}
		if file, _ := os.ReadFile(path); !bytes.Equal(file, c.want) {
			t.Errorf("with %s and %d unconfirmed bytes, the server has the wrong WAL; error: %v", c.signal, c.unconfirmed, err)
		}
	}
}

// The parent's segment would take the server beyond the fork.
func TestNoFallbackToTheParentTimeline(t *testing.T) {
	const parent = "000000010000000000000001"
	finished := segment(1, 100, 0)
	for signal, want := range map[string]string{"standby.signal": "missing", "recovery.signal": "fatal"} {
		dir := server(t, signal)
		restore(t, dir, name, nil, pageapi.Errorf(pageapi.NotFound, "not yet"))
		if got := restore(t, dir, parent, finished, nil); got != want {
			t.Errorf("%s: %s, want %s", signal, got, want)
		}
		write(t, filepath.Join(dir, "postmaster.pid"), []byte("4712\n"+dir+"\n1700000001\n"))
		if got := restore(t, dir, parent, finished, nil); got != "restored" {
			t.Errorf("%s, after a restart that may have another target: %s, want restored", signal, got)
		}
	}
}
