package e2e

import (
	"slices"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

type listedVersion struct {
	LSN     pg.LSN
	Record  string
	Earlier bool
}

// readVersions lists the versions of a table's first page, and reads the newest and the oldest ones.
func readVersions(t *testing.T, n *nodetest.Node, table, branch string, target ...string) (versions []listedVersion) {
	t.Helper()
	noError(t, n.JSON(t.Context(), &versions, slices.Concat([]string{"page", "history", table, "0", "--branch", branch}, target)...))
	for i, v := range versions {
		if i == 0 || i >= len(versions)-2 {
			n.Must(t, "page", "get", table, "0", "--branch", branch, "--lsn", v.LSN.String())
		}
	}
	return versions
}

func wantOneVersion(t *testing.T, versions []listedVersion, record string) {
	t.Helper()
	if len(versions) != 1 || versions[0].Record != record || !versions[0].Earlier {
		t.Errorf("versions %+v, want one of %s that was written earlier", versions, record)
	}
}

// Each version that page history lists can be read, wherever the readable history begins.
func TestListedVersionsCanBeRead_Slow(t *testing.T) {
	t.Parallel()
	p, n := newPair(t, 15, nil), newNode(t, "--gc-grace", "1s")
	sql := func(statements ...string) { p.primary.MustSQL(t, "postgres", statements...) }
	sql("create table log (i int)", "create table quiet as select 1 i", "create table busy as select 1 i", "checkpoint")

	var load errgroup.Group
	load.Go(func() error {
		_, err := p.primary.SQL(t.Context(), "postgres", `do $$ begin
			while not exists (select from log) loop update busy set i = i + 1; commit; perform pg_sleep(0.01); end loop; end $$`)
		return err
	})
	n.Must(t, "attach", p.conninfo(), "--wait", "--quiet")
	sql("insert into log values (0)")
	noError(t, load.Wait())
	before := caughtUp(t, n, p.primary)
	wantOneVersion(t, readVersions(t, n, "quiet", "main"), "import")
	readVersions(t, n, "busy", "main")

	// The name of this table is not visible yet at the LSN of its first version.
	sql("create table late as select 1 i")
	caughtUp(t, n, p.primary)
	readVersions(t, n, "late", "main")
	refused(t, n, 3, []string{"late"}, "page", "get", "late", "0", "--lsn", before.String())
	n.Must(t, "keep", "add", "audit")
	sql("insert into late values (2)", "insert into late values (3)")

	p.cut()
	p.promote()
	noError(t, p.standby.Stop(t.Context(), pgtest.Fast))
	sql("insert into late values (4)")
	end := caughtUp(t, n, p.primary)
	wantOneVersion(t, readVersions(t, n, "quiet", "main"), "import")
	if versions := readVersions(t, n, "late", "main"); len(versions) != 4 {
		t.Errorf("the versions after a failover are %+v, want 4", versions)
	}

	dev := strings.TrimSpace(n.Must(t, "branch", "create", "dev", "--endpoint", newEndpoint(t, n).address()))
	mustQuery(t, dev, "insert into late values (5) returning i")
	wantOneVersion(t, readVersions(t, n, "quiet", "dev"), "unchanged")
	readVersions(t, n, "late", "dev")

	n.Must(t, "retention", "set", "1s", "--yes")
	eventually(t, "the horizon passes the last version", func() (bool, string) {
		sql("insert into log values (1)")
		n.Must(t, "gc")
		return n.Run(t.Context(), "lsn", "--lsn", (end+1).String()).Code == 4, n.Must(t, "retention", "show")
	})
	n.Must(t, "retention", "set", "forever")
	eventually(t, "the horizon has come to rest", func() (bool, string) {
		var retention struct {
			Branches []struct {
				Planned pg.LSN `json:"planned_lsn"`
				Oldest  pg.LSN `json:"oldest_lsn"`
			}
		}
		noError(t, n.JSON(t.Context(), &retention, "retention", "show"))
		rests := true
		for _, b := range retention.Branches {
			rests = rests && b.Planned <= b.Oldest
		}
		return rests, n.Must(t, "retention", "show")
	})
	for _, target := range [][]string{nil, {"--name", "audit"}} {
		for _, table := range []string{"quiet", "late"} {
			if versions := readVersions(t, n, table, "main", target...); len(versions) != 1 || !versions[0].Earlier {
				t.Errorf("%s %v: the versions after garbage collection are %+v", table, target, versions)
			}
		}
	}
}
