package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"

	"everpage/deploy/test/nodetest"
)

// withoutFUSE measures the undo of a small table beside the shop's large ones, as in an ordinary container.
func (b *bench) withoutFUSE(ctx context.Context) error {
	orders := int(4e6 * b.share) // a little over 2 GB at the full size
	return b.withShop(ctx, orders, func(s *shop) (err error) {
		confined := *s
		confined.clones, err = nodetest.StartClones(s.node.Node, "setpriv", "--bounding-set", "-sys_admin,-net_admin")
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, confined.clones.Close()) }()
		return s.compareWithoutFUSE(ctx, &confined)
	})
}

// compareWithoutFUSE takes turns with the same shop under a supervisor that can neither mount nor create namespaces.
func (s *shop) compareWithoutFUSE(ctx context.Context, confined *shop) error {
	_, err := s.primary.SQL(ctx, "postgres", "create table tariffs (id int primary key, name text unique, cents int)",
		fmt.Sprintf("insert into tariffs select i, md5(i::text), i from generate_series(1, %d) i", smallRows))
	if err != nil {
		return err
	}
	size, err := databaseSize(ctx, s.primary)
	if err != nil {
		return err
	}
	var mounting, copying []float64
	for range s.runs {
		with, err := s.undoTariffs(ctx)
		if err != nil {
			return err
		}
		without, err := confined.undoTariffs(ctx)
		if err != nil {
			return err
		}
		mounting, copying = append(mounting, with), append(copying, without)
	}
	copies, bytes, err := partialCopies(confined.clones)
	if err != nil {
		return err
	}

	ours, baseline := of("without FUSE", "s", copying...), of("with FUSE", "s", mounting...)
	note := fmt.Sprintf("`changes --xid`, `undo` and `undo --apply` together, for a table of 1,000 rows in a database of %.0f MB. "+
		"The clones' supervisor lacks the capabilities SYS_ADMIN and NET_ADMIN, as in an ordinary container", size/1e6)
	s.report.compare("show, rehearse and apply an undo of 1,000 rows", "≤ 3×", ours.Median <= 3*baseline.Median, note, ours, baseline)
	runs := float64(s.runs)
	copied := of("all copies", "MB", bytes/runs/1e6)
	note = "the disk space of all temporary data directories of the three commands, added up, with catalogs and WAL; mean of the runs"
	s.report.add("copied for that undo", "< 200 MB", copied.Median < 200, note, copied, of("temporary servers", "", float64(copies)/runs))
	return nil
}

// undoTariffs has an accident, and returns the seconds that it takes to show it, and to rehearse and apply its undo.
func (s *shop) undoTariffs(ctx context.Context) (total float64, err error) {
	xid, err := s.primary.Value(ctx, "postgres", "update tariffs set cents = 0;"+selectXID)
	if err != nil {
		return 0, err
	}
	if _, err := s.caughtUp(ctx); err != nil {
		return 0, err
	}
	showsAll := func(r rowsResult) bool { return len(r.Rows) == smallRows }
	updatesAll := func(r rowsResult) bool { return len(r.Tables) == 1 && r.Tables[0].Updated == smallRows }
	for _, q := range []question{
		{[]string{"changes"}, showsAll},
		{[]string{"undo"}, updatesAll},
		{[]string{"undo", "--apply", "--into", s.primary.URI("postgres")}, updatesAll},
	} {
		q.args = append(q.args, "--xid", xid)
		seconds, _, err := s.ask(ctx, q)
		if err != nil {
			return 0, err
		}
		total += seconds
	}
	restored, err := s.primary.Value(ctx, "postgres", "select count(*) from tariffs where cents = id")
	if err != nil {
		return 0, err
	}
	if restored != strconv.Itoa(smallRows) {
		return 0, fmt.Errorf("the undo has restored %s of %d rows", restored, smallRows)
	}
	return total, nil
}

var deletedCopy = regexp.MustCompile(`deleting a partial copy.* bytes=(\d+)`)

// partialCopies returns the number and the total size of the partial copies that a supervisor has deleted.
func partialCopies(clones *nodetest.Clones) (copies int, bytes float64, err error) {
	log, err := os.ReadFile(filepath.Join(clones.Dir, "supervisor.log"))
	if err != nil {
		return 0, 0, err
	}
	matches := deletedCopy.FindAllStringSubmatch(string(log), -1)
	if len(matches) == 0 {
		return 0, 0, errors.New("the commands have made no partial copy")
	}
	for _, match := range matches {
		size, err := strconv.ParseFloat(match[1], 64)
		if err != nil {
			return 0, 0, err
		}
		bytes += size
	}
	return len(matches), bytes, nil
}
