package main

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// writerWait runs work, which writes the orders that meet a condition in the table's order. It returns the longest time
// for which a writer of the first of them has to wait. That writer only locks the row, so that it causes no conflict.
func (s *shop) writerWait(ctx context.Context, condition string, work func() error) (seconds float64, _ error) {
	first, err := s.primary.Value(ctx, "postgres", "select id from orders where "+condition+" order by ctid limit 1")
	if err != nil {
		return 0, err
	}
	conn, err := pgconn.Connect(ctx, s.primary.ConnString("postgres"))
	if err != nil {
		return 0, err
	}
	defer conn.Close(ctx)
	lock := "begin; select from orders where id = '" + first + "' for no key update; rollback"
	longest, err := longestDuring(ctx, conn, lock, 100*time.Millisecond, work)
	return longest.Seconds(), err
}
