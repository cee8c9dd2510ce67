package undo

import (
	"context"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/rows/rowchange"
)

type restoration struct{}

func readObjects(context.Context, *Plan) (*restoration, error) { return &restoration{}, nil }
func (*restoration) keeps(*rowchange.Change) bool              { return false }
func (*restoration) empty() bool                               { return true }
func (*restoration) handlesLargeObjects() bool                 { return false }
func (*restoration) report(*Report)                            {}
func (*restoration) close()                                    {}
func (*restoration) prepare(context.Context, *pgconn.PgConn) (before, after string, err error) {
	return "", "", nil
}
