package rescue

import (
	"context"
	"fmt"
	"io"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
)

// This file is the sink for --into: it runs each statement at once, and pipes rows from one server to the other.

// SQLSTATEs that get advice.
const (
	featureNotSupported    = "0A000"
	foreignKeyViolation    = "23503"
	uniqueViolation        = "23505"
	exclusionViolation     = "23P01"
	insufficientPrivilege  = "42501"
	duplicateTable         = "42P07"
	notInPrerequisiteState = "55000"
	lockNotAvailable       = "55P03"
)

// Into copies the batch into another database, in one transaction. After an error the caller must close to, which rolls
// the transaction back.
func (b *Batch) Into(ctx context.Context, from, to *pgconn.PgConn) (*Result, error) {
	result, err := b.run(ctx, from, transferEncoding(from, to), &database{from, to})
	if sqlscript.State(err) == lockNotAvailable {
		err = fmt.Errorf("%w: another transaction has locked the destination table; look for it in pg_stat_activity and pg_prepared_xacts", err)
	}
	return result, err
}

// database is a sink that runs its statements at once.
type database struct{ from, to *pgconn.PgConn }

func (d *database) exec(ctx context.Context, sql string) error { return session.Exec(ctx, d.to, sql) }

func (d *database) connected() bool { return true }

func (d *database) query(ctx context.Context, sql string) ([][]string, error) {
	return session.Query(ctx, d.to, sql)
}

func (d *database) fill(ctx context.Context, j *job) (err error) {
	if j.Append {
		err = (&appender{job: j, conn: d.to}).run(ctx)
	} else {
		err = j.create(ctx)
	}
	// The default name is NAME_rescued. A long NAME is shortened, so two tables may have the same default.
	switch state := sqlscript.State(err); {
	case state == duplicateTable && j.defaultName && j.As != j.table.name+rescuedSuffix: // it may be the rescue of another table
		return fmt.Errorf("%w: choose another name with --as", err)
	case state == duplicateTable:
		return fmt.Errorf("%w: choose another name with --as, or add the missing rows to that table with --append", err)
	}
	return err
}

// copy pipes COPY TO on the source into COPY FROM on the destination. A failure of either side also ends the other, so it
// returns the error of the side that failed first.
func (d *database) copy(ctx context.Context, table string, columns []string, query string) (int64, error) {
	r, w := io.Pipe()
	var sent pgconn.CommandTag
	done := make(chan error, 1)
	go func() {
		var err error
		sent, err = d.from.CopyTo(ctx, w, "COPY ("+query+") TO STDOUT")
		done <- err // first, so that the source's error is known when it makes the target fail
		w.CloseWithError(err)
	}()
	stored, err := d.to.CopyFrom(ctx, r, "COPY "+withColumns(table, columns)+" FROM STDIN")
	select {
	case failed := <-done:
		if failed != nil {
			return 0, failed
		}
	default: // the target has failed first
		r.Close()
		<-done
	}
	if err == nil && stored.RowsAffected() != sent.RowsAffected() {
		err = fmt.Errorf("the destination stored only %d of %d rows", stored.RowsAffected(), sent.RowsAffected())
	}
	return stored.RowsAffected(), err
}
