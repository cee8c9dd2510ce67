package restorecmd

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

const segment = "000000010000000000000011"

func command(t *testing.T, text string) Command {
	dir := filepath.Join(t.TempDir(), "it's a dir")
	if err := errors.Join(os.MkdirAll(dir+"/pg_wal", 0o700), os.WriteFile(dir+"/"+segment, make([]byte, 1<<20), 0o600)); err != nil {
		t.Fatal(err)
	}
	return Command{Text: text, Dir: dir, SegmentSize: 1 << 20}
}

func TestFetch(t *testing.T) {
	for want, texts := range map[string][]string{
		"found": {`cp "$PGDATA/%f" %p`, `gzip <%f | gunzip >"%p"`, `test %r -eq 0 -a %%f = '%'f && cp %f %p`},
		"missing": {
			`cp /%f %p`, `gunzip </%f.gz >%p`, `cat %f.gz | gunzip >%p`, `cat %f.x | cat >%p`, `test -f /%f`, `exit 74`,
			`echo "P00   INFO: unable to find %f in the archive"; exit 1`,
			`echo "ERROR: WAL file '%f' not found in server 'a'"; echo "ERROR: Remote 'barman get-wal' command has failed!"; exit 1`,
			`echo "curl: (22) The requested URL returned error: 404 Not Found"; exit 22`, `echo "ERROR 404: Not Found."; exit 8`,
		},
		"failed": {
			`true`, `head -c 9 %f >%p`, `gunzip <%f >%p`, `cp %f /dev/full`, `no-such-tool %f`, `kill -9 $$`, `exit 2`,
			`cp "/no such/%f" %p`, `gunzip </no-such/%f.gz >%p`, `seq 99999; exit 1`,
			`echo "Permission denied"; cp /%f %p`, `echo "ERROR: Bucket b does not exist"; exit 1`,
			`echo "WARN: repo2: [HostConnectError]"; exit 1`, `echo "ERROR: [055]: %f: No such file"; exit 55`,
			`echo "curl: (22) The requested URL returned error: 403"; exit 22`,
		},
	} {
		for _, text := range texts {
			f, err := command(t, text).Fetch(t.Context(), segment)
			f.Close()
			e, failed := errors.AsType[*Error](err)
			got := map[string]bool{"found": err == nil, "missing": errors.Is(err, ErrMissing), "failed": failed && len(e.Output) <= maxOutput}
			if !got[want] {
				t.Errorf("%s: got %v, want %s", text, err, want)
			}
		}
	}
}

// Barman keeps segments in subdirectories. The shell passes a pattern on if it matches nothing.
func TestPatternInTheDirectory(t *testing.T) {
	dir := t.TempDir()
	c := command(t, "cp "+dir+"/*/%f %p")
	if _, err := c.Fetch(t.Context(), segment); !errors.As(err, new(*Error)) {
		t.Errorf("without a subdirectory: %v", err)
	}
	if err := os.Mkdir(dir+"/0000000100000000", 0o700); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Fetch(t.Context(), segment); !errors.Is(err, ErrMissing) {
		t.Errorf("with one: %v", err)
	}
}

func TestCancelKillsChildren(t *testing.T) {
	c := command(t, "sleep 3600 >fifo & wait")
	if err := syscall.Mkfifo(c.Dir+"/fifo", 0o600); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { _, err := c.Fetch(ctx, segment); done <- err }()
	fifo, _ := os.Open(c.Dir + "/fifo")
	defer fifo.Close()
	cancel()
	if _, err := io.ReadAll(fifo); err != nil || !errors.Is(<-done, context.Canceled) { // EOF means that the child is gone
		t.Fatal("not canceled:", err)
	}
}
