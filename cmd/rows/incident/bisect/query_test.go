package bisect

import (
	"context"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

func TestAnswers_Slow(t *testing.T) {
	config, err := pgconn.ParseConfig(pgtest.New(t, pgtest.Config{}).URI("postgres"))
	if err != nil {
		t.Fatal(err)
	}
	q := Query{Database: "postgres", Clone: func(_ context.Context, _ pg.LSN, fn func(*pgconn.Config) error) error { return fn(config) }}
	for sql, want := range map[string]string{
		"select null, 'NULL', '''NULL'''": "NULL | 'NULL' | '''NULL'''",
		"select 1 where false":            "",
		"select ''":                       "''",
		"select":                          "()",
		"select 'a | b', 'c\nd'":          "'a | b' | 'c\nd'",
		"values (2), (1)":                 "1\n2",
		"values (1), (2) order by 1 desc; -- a comment":     "2\n1",
		"values (';'), ('a') order by 1 desc":               "a\n;",
		"select * from (values (1), (2) order by 1 desc) v": "1\n2",
	} {
		q.SQL = sql
		if got, err := q.Ask(t.Context(), 0); got != want || err != nil {
			t.Errorf("%s: got %q, %v; want %q", sql, got, err, want)
		}
	}

	q.Database = "dropped"
	look, err := q.Look(t.Context(), 0)
	databases := files{{Spc: pg.GlobalTablespace, Rel: 1262}: true}
	if err != nil || !strings.Contains(look.Answer, "does not exist") || !databases.any(look.On) {
		t.Errorf("without the database: %+v, %v", look, err)
	}
}
