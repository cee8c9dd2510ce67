package undo

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5/pgconn"
)

type history struct{}

func newHistory(context.Context, *Plan) (*history, error) { return &history{}, nil }

func (*history) resolve(_ context.Context, rows []row) error {
	for i := range rows {
		if len(rows[i].Earlier) > 0 {
			return errors.New("another transaction wrote a row between two of the selected ones")
		}
	}
	return nil
}

func (*Program) mark(string) string { return "" }

func (*Program) resolveAddBack(context.Context, *pgconn.PgConn) error { return nil }
