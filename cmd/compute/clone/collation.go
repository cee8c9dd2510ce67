package clone

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sync/errgroup"

	"everpage/cmd/compute/sortorder"
	"everpage/cmd/internal/session"
	"everpage/pageapi/datadir"
	"everpage/wal/disk"
	"everpage/wal/pg"
	"everpage/wal/process"
)

// This file checks whether a clone's server sorts text as its source did. If not, PostgreSQL would at most warn, and then
// miss rows.

// unsortedPolicy is what a clone does about indexes that this machine may sort differently.
type unsortedPolicy int

const (
	markUnsorted   unsortedPolicy = iota // they are invalid until the user rebuilds them
	hideUnsorted                         // they stay valid, but no query uses them: see withoutUnsorted
	refuseUnsorted                       // the clone does not start, since it cannot be changed
)

func (h Home) sortRecord(name string) string { return filepath.Join(h.dir(name), "sortorder.json") }

// putSortRecord saves what the check needs to know of the source.
func (h Home) putSortRecord(ctx context.Context, c *Clone, src datadir.Catalogs) error {
	record, err := sortorder.ReadRecord(ctx, src, c.LSN)
	if err != nil {
		return fmt.Errorf("could not read the sort order at %s: %w", c.LSN, err)
	}
	return writeJSON(disk.Replace, h.sortRecord(c.Name), record)
}

// sortCheck is the check of one clone.
type sortCheck struct {
	clone     *Clone
	record    sortorder.Record
	databases []*checkedDatabase
}

// checkedDatabase is the outcome in one database.
type checkedDatabase struct {
	name      string
	closed    bool // it accepts no connections
	findings  sortorder.Findings
	unsorted  []index  // to which the policy applies, and those that are marked already
	misplaced []string // tables whose rows may be in the wrong range partitions
}

// checkSortOrder waits until a server accepts connections, and applies the clone's unsortedPolicy.
func (h Home) checkSortOrder(ctx context.Context, c *Clone, server *process.Process) (*sortCheck, error) {
	record, err := readJSON[sortorder.Record](h.sortRecord(c.Name)) // absent if an earlier release made the clone
	if err != nil {
		return nil, err
	}
	first, config, err := h.firstSession(ctx, c, server)
	if err != nil {
		return nil, err
	}
	defer first.Close(context.WithoutCancel(ctx))
	s := &sortCheck{clone: c, record: record}
	if err := s.visitAll(ctx, first, config); err != nil {
		return nil, err
	}
	findings, names := s.findings(), append(s.names(), s.misplaced()...)
	if len(s.misplaced()) > 0 && c.policy().unsorted != refuseUnsorted {
		if err := distrustBounds(ctx, first); err != nil {
			return nil, err
		}
	}
	switch c.policy().unsorted {
	case refuseUnsorted:
		if len(names) > 0 || findings.Verdict() == sortorder.OrderDiffers {
			return nil, fmt.Errorf("cannot run a standby, because its indexes would miss rows (%s): %s",
				cmp.Or(strings.Join(names, ", "), "none is on text yet"), cmp.Or(findings.Summary(), sortorder.MarkedEarlier))
		}
	case markUnsorted:
		if s.writes() {
			return s, sortorder.On(first, c.Major).Stamp(ctx, c.Timeline, findings, s.closed())
		}
	}
	return s, nil
}

// firstSession waits for a server. The first session at a database reads and writes much, so the one that finds the
// server ready is not thrown away.
func (h Home) firstSession(ctx context.Context, c *Clone, server *process.Process) (first *pgconn.PgConn, _ *pgconn.Config, _ error) {
	config, err := h.config(c)
	if err != nil {
		return nil, nil, err
	}
	config.Database = c.database()
	config.RuntimeParams["jit"] = "off" // it would take longer than the queries
	err = h.awaitServer(ctx, c, server, func() reply {
		conn, err := pgconn.ConnectConfig(ctx, config)
		refused, ok := errors.AsType[*pgconn.PgError](err)
		switch {
		case ok && refused.Code == cannotConnectNow:
			return notYet
		case err != nil && !ok:
			return silent
		}
		first = conn // nil if there is no such database
		return accepts
	})
	if err != nil || first != nil {
		return first, config, err
	}
	config.Database = cmp.Or(c.Reachable, "template1")
	first, err = pgconn.ConnectConfig(ctx, config)
	return first, config, err
}

const atOnce = 8 // connections

// visitAll checks the databases side by side. It asks the server for their names, which are bytes that the clone's
// description may not have kept.
func (s *sortCheck) visitAll(ctx context.Context, first *pgconn.PgConn, config *pgconn.Config) error {
	const halfDropped = -2 // DATCONNLIMIT_INVALID_DB
	templates := s.clone.Templates || s.clone.policy().unsorted == refuseUnsorted
	rows, err := session.Query(ctx, first, fmt.Sprintf(`SELECT datname, datallowconn FROM pg_database
		WHERE datconnlimit <> %d AND (%t OR NOT datistemplate OR NOT datallowconn) ORDER BY datname`, halfDropped, templates))
	if err != nil {
		return err
	}
	var all errgroup.Group
	all.SetLimit(atOnce)
	for _, row := range rows {
		d := &checkedDatabase{name: row[0], closed: row[1] != "t"}
		s.databases = append(s.databases, d)
		if d.closed {
			continue
		}
		all.Go(func() (err error) {
			if d.name == config.Database {
				err = s.check(ctx, first, d)
			} else {
				err = s.visit(ctx, config, d)
			}
			if err != nil {
				return fmt.Errorf("could not check the collations of database %s: %w", pg.Text(d.name), err)
			}
			return nil
		})
	}
	return all.Wait()
}

// visit checks a database in a new session.
func (s *sortCheck) visit(ctx context.Context, config *pgconn.Config, d *checkedDatabase) error {
	config = config.Copy()
	config.Database = d.name
	conn, err := pgconn.ConnectConfig(ctx, config)
	if session.Unsupported(err) { // this machine lacks its locale; the clone's notes say so
		d.closed = true
		return nil
	}
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	return s.check(ctx, conn, d)
}

// check finds the unsorted indexes of a database. Hiding costs only time, so a doubt suffices for it. Marking and
// refusing take evidence.
func (s *sortCheck) check(ctx context.Context, conn *pgconn.PgConn, d *checkedDatabase) error {
	indexes, findings, err := judgeIndexes(ctx, conn, s.clone.Major, s.record)
	if err != nil {
		return err
	}
	d.findings = findings
	if err := s.checkPartitions(ctx, conn, d); err != nil {
		return err
	}
	policy := s.clone.policy().unsorted
	for _, x := range indexes {
		if x.verdict.Differs() || (x.verdict == sortorder.CannotTell && policy == hideUnsorted) {
			d.unsorted = append(d.unsorted, x)
		}
	}
	found := d.oids()
	willStamp := policy == markUnsorted && d.findings.Verdict().Differs() // an interrupted check may have left marks
	if willStamp || (s.record.HasStamp() && policy != refuseUnsorted) {
		marked, err := session.Query(ctx, conn, sortorder.SelectMarked)
		if err != nil {
			return err
		}
		for _, row := range marked {
			d.unsorted = append(d.unsorted, index{oid: row[0], name: row[1]})
		}
	}
	if policy != markUnsorted {
		return nil
	}
	return updateIndexes(ctx, conn, sortorder.Mark, found)
}

func (d *checkedDatabase) oids() (oids []string) {
	for _, x := range d.unsorted {
		oids = append(oids, x.oid)
	}
	return oids
}

func (s *sortCheck) findings() (all sortorder.Findings) {
	for _, d := range s.databases {
		all = append(all, d.findings...)
	}
	return all
}

// writes reports whether the check changes the clone.
func (s *sortCheck) writes() bool {
	return s.clone.policy().unsorted == markUnsorted && s.findings().Verdict().Differs()
}

func (s *sortCheck) closed() (names []string) {
	for _, d := range s.databases {
		if d.closed {
			names = append(names, d.name)
		}
	}
	return names
}

// names lists the unsorted indexes with their databases. It is never nil.
func (s *sortCheck) names() []string {
	names := []string{}
	for _, d := range s.databases {
		for _, x := range d.unsorted {
			names = append(names, pg.Text(d.name+": "+x.name))
		}
	}
	return names
}

// describe puts the outcome into the clone's description.
func (s *sortCheck) describe(c *Clone) {
	findings := s.findings()
	c.Unsorted, c.SortOrder = s.names(), findings.Summary()
	c.Misplaced = s.misplaced()
	if len(c.Misplaced) > 0 && !s.record.HasStamp() {
		c.SortOrder = cmp.Or(c.SortOrder, sortorder.ChangedEarlier)
	}
	if len(c.Unsorted) > 0 || len(c.Misplaced) > 0 {
		c.SortOrder = cmp.Or(c.SortOrder, sortorder.MarkedEarlier)
	}
	switch {
	case c.policy().unsorted == hideUnsorted:
		for _, d := range s.databases {
			if len(d.unsorted) > 0 {
				c.Hidden = append(c.Hidden, HiddenIndexes{[]byte(d.name), d.oids()})
			}
		}
	case len(c.Unsorted) > 0:
		c.Notes = append(c.Notes, c.SortOrder, fmt.Sprintf("indexes on text are invalid: %s. To rebuild them, run this in each database: %s",
			sortorder.EffectOfMarks, sortorder.Rebuild))
	case findings.Verdict() == sortorder.CannotTell:
		c.Notes = append(c.Notes, c.SortOrder+"; if it does not, queries miss rows until REINDEX DATABASE")
	}
	if warning := c.PartitionWarning(); warning != "" && c.policy().unsorted == markUnsorted {
		c.Notes = append(c.Notes, warning+". "+sortorder.EffectOnPartitions)
	}
}
