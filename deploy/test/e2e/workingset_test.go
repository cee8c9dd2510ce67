package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"everpage/wal/pg"
)

// After a move the pages lack hint bits, so the dump also writes all of them.
func TestWorkingSetSurvivesADump_Slow(t *testing.T) {
	t.Parallel()
	const pages, step = 3 * overflowPages / 2, 40
	s := newSmallSuccession(t, everpage)
	s.overflow(wideTable("wide", pages, 10))
	s.move("second")
	dir := s.primary.DataDir()
	table := filepath.Join(dir, mustQuery(t, s.primary.URI("postgres"), "select pg_relation_filepath('wide')"))
	readHot := fmt.Sprintf("select sum((select version + 1 from wide where id = i)) from generate_series(0, %d - 1, %d) i", pages, step)
	want(t, s.primary.URI("postgres"), readHot, fmt.Sprint(pages/step))
	s.primary.MustSQL(t, "postgres", "checkpoint")

	_, err := s.primary.Client(t.Context(), "pg_dump", "--file", os.DevNull, "postgres")
	noError(t, err)
	eventually(t, "the dump's pages are evicted", func() (bool, string) {
		evicted := countEvicted(t, dir)
		return evicted >= pages/2, fmt.Sprint(evicted)
	})

	noError(t, syscall.Kill(s.node.Pid(), syscall.SIGSTOP))
	defer syscall.Kill(s.node.Pid(), syscall.SIGCONT)
	dropCachesBelow(dir)
	done := make(chan error, 1)
	go func() { done <- readEveryNthPage(table, pages, step) }()
	select {
	case err := <-done:
		noError(t, err)
	case <-withPatience(t).Done():
		t.Error("a hot page waits for the node")
	}
}

// readEveryNthPage omits the first page, for which the kernel reads ahead as for a scan.
func readEveryNthPage(path string, pages, n int64) error {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	page := make([]byte, pg.BlockSize)
	for block := n; block < pages; block += n {
		if _, err := unix.Pread(fd, page, block*pg.BlockSize); err != nil {
			return err
		}
	}
	return nil
}
