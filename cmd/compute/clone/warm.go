//go:build linux

package clone

import (
	"context"
	"fmt"
	"sync"

	"golang.org/x/sys/unix"

	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// startNames are what a starting server looks for (PostmasterMain, StartupXLOG). The kernel also remembers those that are absent.
var startNames = []string{
	"pg_notify", "promote", "logrotate", "current_logfiles", "base/pgsql_tmp", "pg_tblspc", "pg_ident.conf", "pg_wal", "recovery.conf", "recovery.done",
	"standby.signal", "recovery.signal", "backup_label", "tablespace_map", "global/pg_internal.init", "pg_replslot", "pg_logical/replorigin_checkpoint", "pg_twophase",
	"pg_stat/pgstat.stat", "pg_xact", "pg_multixact/offsets", "pg_commit_ts",
}

// These are the catalogs and indexes that the first session and its first query read, in that order. They go by the numbers that initdb gives their files: one that
// was rewritten since is read when it is needed.
var (
	sharedFirst = []pg.Oid{1262, 1260, 2672, 2965, 2676, 2677, 2671, 2697, 1213}
	localFirst  = []pg.Oid{
		1259, 1249, 2610, 2601, 2616, 2603, 2687, 2655, 2662, 2659, 2679,
		2684, 2615, 2663, 2689, 2617, 2688, 2690, 1255, 2703, 1247, 2678, 3379, 2654, 2602, 2696, 2653,
		2704, 2661, 2691, 2605, 2619, 2841, 2840, 3455,
	}
)

// firstPages is how many pages of a catalog are read ahead. The rows about built-in objects come first.
func firstPages(catalog pg.Oid) int64 {
	switch catalog {
	case 1249: // pg_attribute, which is scanned until its index is known
		return 32
	case 1259: // pg_class, likewise
		return 12
	case 2602, 2603, 2659: // pg_amop, pg_amproc and the index of pg_attribute
		return 7
	case 1247, 1255, 2617: // pg_type, pg_proc and pg_operator
		return 1
	}
	return 4 // of an index: its metapage, two leaves and its root
}

// prefetch has the nodes read the first page of those catalogs, so that they open the layers in the object store
// while the clone's directory is still being written. It ignores errors.
func (c *Clone) prefetch(ctx context.Context, src datadir.BlockReader) (wait func()) {
	var reads sync.WaitGroup
	read := func(tablespace, database pg.Oid, catalogs []pg.Oid) {
		for _, catalog := range catalogs {
			fork := pg.RelFork{Spc: tablespace, DB: database, Rel: catalog}
			reads.Go(func() { _ = src.ReadBlocks(ctx, fork, 0, c.LSN, make([]byte, pg.BlockSize)) })
		}
	}
	read(pg.GlobalTablespace, 0, sharedFirst)
	read(pg.DefaultTablespace, c.first, localFirst)
	return reads.Wait
}

// warm fills the kernel's caches with what a new clone's server will read, while that sets up its shared memory. The
// server would ask for one thing after another, and wait for each. warm waits for no page, so a node may call it. It
// ignores errors: whoever needs the file finds out.
func (c *Clone) warm(ctx context.Context, h Home) {
	if h.pidFile(c.Name).AwaitAllocation(ctx) != nil {
		return
	}
	root, err := unix.Open(h.mount(c.Name), unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return
	}
	defer unix.Close(root)
	readAhead := func(name string, pages int64) {
		if ctx.Err() != nil {
			return
		}
		// The server's account can make links there, and this process may be root.
		fd, err := unix.Openat2(root, name, &unix.OpenHow{Flags: unix.O_RDONLY | unix.O_NONBLOCK | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_SYMLINKS})
		if err == nil {
			_ = unix.Fadvise(fd, 0, pages*pg.BlockSize, unix.FADV_WILLNEED)
			unix.Close(fd)
		}
	}
	for _, name := range startNames {
		_ = unix.Fstatat(root, name, new(unix.Stat_t), unix.AT_SYMLINK_NOFOLLOW)
	}
	database := fmt.Sprintf("base/%d/", c.first)
	for _, name := range []string{"pg_hba.conf", "global/pg_filenode.map", database + "PG_VERSION", database + "pg_filenode.map"} {
		readAhead(name, 1)
	}
	for _, catalog := range sharedFirst {
		readAhead(fmt.Sprint("global/", catalog), firstPages(catalog))
	}
	for _, catalog := range localFirst {
		readAhead(fmt.Sprint(database, catalog), firstPages(catalog))
	}
}
