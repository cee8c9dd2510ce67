//go:build long

package e2e

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"everpage/deploy/test/internal/ledger"
	"everpage/deploy/test/pgtest"
)

// Each row of these tables has a page of its own.
const (
	hotRows  = 1024 // are updated
	coldRows = 8192 // are only read, and so slowly that some reads always go to the nodes
)

// createAuditedTables creates the tables of an auditedLoad.
func createAuditedTables(t *testing.T, s *pgtest.Server) {
	s.MustSQL(t, "postgres", fmt.Sprintf("create tablespace fast location '%s'", dirOfServer(t, s, "")),
		"create table acks (id int primary key, hot int, filler text) with (fillfactor = 20)", wideTable("cold", coldRows, 10),
		"set default_tablespace = fast", wideTable("hot", hotRows, 10), "vacuum analyze hot, cold")
}

// auditedLoad commits to a server, and all the while checks its answers: a later crash recovery could hide that a commit
// was missing. Any statement may fail, unless the server reports corruption.
type auditedLoad struct {
	name     string // of the server
	conninfo string
	clients  *ledger.Clients
	commits  ledger.Ledger
	audits   atomic.Int64          // that have passed
	noSpace  atomic.Int64          // statements that failed because the disk was full
	wrong    atomic.Pointer[error] // the first wrong answer
}

var errWrongAnswer = errors.New("wrong answer")

func startAuditedLoad(t *testing.T, name, conninfo string) *auditedLoad {
	l := &auditedLoad{name: name, conninfo: conninfo, clients: ledger.NewClients(t.Context())}
	t.Cleanup(l.clients.Stop)
	for range 2 {
		l.repeat(30*time.Millisecond, l.commits.Record(countInHotRow))
	}
	l.repeat(500*time.Millisecond, l.audit)
	row := 0
	l.repeat(200*time.Millisecond, func(ctx context.Context, conn *pgx.Conn) error {
		row = (row + 17) % coldRows
		return requireTrue(ctx, conn, fmt.Sprint("select count(*) = 1 from cold where filler = repeat(md5(id::text), 24) and id = ", row))
	})
	return l
}

// connect opens a session that keeps the files of all tables open. Closing a file can bring a failed write to light, and
// the crash recovery that follows would hide the loss.
func (l *auditedLoad) connect(ctx context.Context) (*pgx.Conn, error) {
	conn, err := pgx.Connect(ctx, l.conninfo)
	if err != nil {
		return nil, err
	}
	_, err = conn.Exec(ctx, "select from acks join hot using (id) join cold using (id) where id = 1")
	l.judge(err)
	return conn, nil
}

// repeat adds a client that, like a connection pool, keeps its session after a statement has failed.
func (l *auditedLoad) repeat(pause time.Duration, step ledger.Step) {
	l.clients.Go(l.connect, pause, func(ctx context.Context, conn *pgx.Conn) error {
		err := step(ctx, conn)
		l.judge(err)
		if conn.IsClosed() {
			return err
		}
		return nil
	})
}

// judge records what an error says about the server.
func (l *auditedLoad) judge(err error) {
	const diskFull, dataCorrupted, indexCorrupted = "53100", "XX001", "XX002"
	code := ""
	if refusal, ok := errors.AsType[*pgconn.PgError](err); ok {
		code = refusal.Code
	}
	switch {
	case code == diskFull:
		l.noSpace.Add(1)
	case code == dataCorrupted, code == indexCorrupted, errors.Is(err, errWrongAnswer):
		l.wrong.CompareAndSwap(nil, &err)
	}
}

// countInHotRow changes an old page, and appends to a table.
func countInHotRow(ctx context.Context, conn *pgx.Conn, c *ledger.Commit) error {
	const sql = `with counted as (update hot set version = version + 1 where id = $2)
		insert into acks values ($1, $2, repeat('x', 200)) returning xmin::text`
	return conn.QueryRow(ctx, sql, c.ID, c.ID*7919%hotRows).Scan(&c.Receipt)
}

// audit checks that a server has every commit that was acknowledged so far, and both halves of each transaction.
func (l *auditedLoad) audit(ctx context.Context, conn *pgx.Conn) error {
	commits := l.commits.Commits()
	result, err := conn.Query(ctx, "select id, xmin::text from acks")
	if err != nil {
		return err
	}
	found, err := pgx.CollectRows(result, pgx.RowToStructByPos[struct {
		ID      int
		Receipt string
	}])
	if err != nil {
		return err
	}
	rows := ledger.Rows{}
	for _, row := range found {
		rows[row.ID] = row.Receipt
	}
	if lost := rows.Missing(commits); len(lost) > 0 {
		return fmt.Errorf("%w: %d of %d commits are missing; the first is number %d", errWrongAnswer, len(lost), len(commits), lost[0].ID)
	}
	err = requireTrue(ctx, conn, fmt.Sprintf(`select count(*) = %d and bool_and(version = coalesce(a.count, 0))
		from hot left join (select hot as id, count(*) from acks group by 1) a using (id)`, hotRows))
	if err != nil {
		return err
	}
	l.audits.Add(1)
	return nil
}

func requireTrue(ctx context.Context, conn *pgx.Conn, query string) error {
	var holds bool
	if err := conn.QueryRow(ctx, query, pgx.QueryExecModeSimpleProtocol).Scan(&holds); err != nil {
		return err
	}
	if !holds {
		return fmt.Errorf("%w to %s", errWrongAnswer, query)
	}
	return nil
}

// verdict waits for further commits and a whole further audit. It returns the first wrong answer since the load began.
func (l *auditedLoad) verdict(t *testing.T) error {
	t.Helper()
	commits, audits := l.commits.Len()+20, l.audits.Load()+2
	eventually(t, "the "+l.name+" commits and answers", func() (bool, string) {
		works := l.commits.Len() >= commits && l.audits.Load() >= audits
		return works || l.wrong.Load() != nil, fmt.Sprintf("%d of %d commits, %d of %d audits", l.commits.Len(), commits, l.audits.Load(), audits)
	})
	if wrong := l.wrong.Load(); wrong != nil {
		return *wrong
	}
	return nil
}

// checkAll checks every row and index of the load's server, or of a restore of it.
func (l *auditedLoad) checkAll(t *testing.T, s *pgtest.Server) {
	t.Helper()
	ctx := withPatience(t)
	conn, err := pgx.Connect(ctx, s.ConnString("postgres"))
	noError(t, err)
	defer conn.Close(ctx)
	noError(t, l.audit(ctx, conn))
	for table, rows := range map[string]int{"hot": hotRows, "cold": coldRows} {
		noError(t, requireTrue(ctx, conn, fmt.Sprintf("select count(distinct id) = %d from %s where filler = repeat(md5(id::text), 24)", rows, table)))
	}
	_, err = s.Amcheck(ctx)
	noError(t, err)
}
