package restoretest

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// checkedClone is the name of the clone that is checked.
const checkedClone = "checked"

// checkClone is Check for a clone. With Crash it is written to and restarted, its server is killed and comes back by itself with all that was committed,
// and the indexes are checked a second time.
func (h *History) checkClone(ctx context.Context, lsn pg.LSN, c Checks) (res *Result, err error) {
	res = &Result{LSN: lsn, Checks: c}
	clones, err := nodetest.StartClones(h.Node)
	if err != nil {
		return res, err
	}
	defer func() { err = errors.Join(err, clones.Close()) }()
	defer func() {
		if err != nil {
			err = fmt.Errorf("clone at %s: %w", lsn, err)
		}
	}()
	bin, err := pgtest.Fetch(ctx, h.major)
	if err != nil {
		return res, err
	}
	began := time.Now()
	made, err := clones.Create(ctx, checkedClone, "--lsn", lsn.String(), "--pg-bin", bin)
	if err != nil {
		return res, err
	}
	res.Start, res.Bytes = time.Since(began), made.Bytes
	s, err := pgtest.Of(ctx, h.major, filepath.Join(clones.Dir, checkedClone, "socket"), made.SocketPort())
	if err != nil {
		return res, err
	}
	// As in servers that are compared, nothing is done that was not asked for.
	if _, err := s.SQL(ctx, "postgres", "alter system set autovacuum = off", "select pg_reload_conf()"); err != nil {
		return res, err
	}
	if res.History, err = Balanced(ctx, s); err != nil {
		return res, err
	}
	if err := h.againstStock(ctx, s, filepath.Join(h.dir, "stock-"+strings.ReplaceAll(lsn.String(), "/", "-")), res); err != nil {
		return res, err
	}
	if c.Amcheck {
		if err := amcheck(ctx, s); err != nil {
			return res, err
		}
	}
	if !c.Crash {
		return res, nil
	}
	if err := written(ctx, clones, s, res.History); err != nil {
		return res, err
	}
	if c.Amcheck {
		return res, amcheck(ctx, s)
	}
	return res, nil
}

// written writes to the clone, restarts it, writes again, and kills its server. before is how many rows pgbench's history has.
func written(ctx context.Context, clones *nodetest.Clones, s *pgtest.Server, before int) error {
	for _, then := range []func() error{
		func() error { return clones.Restart(ctx, checkedClone) },
		func() error { return killed(ctx, s) },
	} {
		if before > 0 {
			if _, err := s.Pgbench(ctx, "-n", "-c", "2", "-t", strconv.Itoa(crashTransactions/2), "bench"); err != nil {
				return err
			}
			before += crashTransactions
		}
		if err := then(); err != nil {
			return err
		}
		if after, err := Balanced(ctx, s); err != nil || after != before {
			return errors.Join(err, fmt.Errorf("pgbench's history has %d rows, and should have %d", after, before))
		}
	}
	return nil
}

// killed kills a clone's server after a commit, and checks that the next server has that commit.
//
// The signal goes to process 1 of the sandbox, and the server answers until that process has exited. Hence the wait for another start time.
func killed(ctx context.Context, s *pgtest.Server) error {
	const startTime = "select pg_postmaster_start_time()"
	old, err := s.SQL(ctx, "postgres", "create table committed as select 1 as a", "select pg_read_file('postmaster.pid', 0, 10)", startTime)
	if err != nil {
		return err
	}
	var server int
	if _, err := fmt.Sscan(old[0][0], &server); err != nil {
		return err
	}
	if err := syscall.Kill(server, syscall.SIGKILL); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for {
		started, err := s.Value(ctx, "postgres", startTime)
		if err == nil && started != old[1][0] {
			break
		}
		if retry.Sleep(ctx, 50*time.Millisecond) != nil {
			return errors.Join(errors.New("the clone has no new server a minute after its server was killed"), err)
		}
	}
	if rows, err := s.SQL(ctx, "postgres", "select a from committed", "drop table committed"); err != nil || len(rows) != 1 {
		return errors.Join(fmt.Errorf("after its server was killed, the clone has %d rows of 1 that were committed", len(rows)), err)
	}
	return nil
}
