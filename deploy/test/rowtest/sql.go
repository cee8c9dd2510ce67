package rowtest

import (
	"context"
	"fmt"
	"maps"

	"github.com/jackc/pgx/v5/pgconn"
)

// connect opens a session on the workload's database that prints values as the commands promise to.
func connect(ctx context.Context, uri string) (*pgconn.PgConn, error) {
	config, err := pgconn.ParseConfig(uri)
	if err != nil {
		return nil, err
	}
	config.Database = database
	maps.Copy(config.RuntimeParams, map[string]string{
		"client_encoding": "UTF8", "timezone": "UTC", "datestyle": "ISO", "extra_float_digits": "3", "bytea_output": "hex",
	})
	return pgconn.ConnectConfig(ctx, config)
}

// query runs statements and returns the rows of the last one. NULL is nil.
func query(ctx context.Context, conn *pgconn.PgConn, sql string) ([][][]byte, error) {
	results, err := conn.Exec(ctx, sql).ReadAll()
	if err != nil {
		return nil, err
	}
	return results[len(results)-1].Rows, nil
}

// value returns the only value of a query.
func value(ctx context.Context, conn *pgconn.PgConn, sql string) (string, error) {
	rows, err := query(ctx, conn, sql)
	if err != nil {
		return "", err
	}
	if len(rows) != 1 {
		return "", fmt.Errorf("%s: %d rows, want 1", sql, len(rows))
	}
	return string(rows[0][0]), nil
}
