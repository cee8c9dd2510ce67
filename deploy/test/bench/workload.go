package main

import (
	"embed"
	"errors"
	"fmt"
	"io/fs"
	"os"
)

// workload is a database, a load on it, and the queries that read it. Each script gets the number of rows of the main
// table as a variable that is named like that table.
type workload struct {
	origin string // for the report
	table  string
	schema string // psql script that makes the database
	load   string // pgbench script
	batch  string // psql script that begins each round of the load, with the variables round and file; may be empty
	key    string // condition that selects row number $1 of the table
	scan   string // aggregates that need every page of the table
}

//go:embed *.sql *.pgbench
var scripts embed.FS

// readShop reads shop.sql and shop.pgbench from a directory, or returns those of this package if dir is empty.
func readShop(dir string) (workload, error) {
	files, origin := fs.FS(scripts), "deploy/test/bench/shop.sql and its load"
	if dir != "" {
		files, origin = os.DirFS(dir), "a schema and load like deploy/test/bench/shop.sql, given with `-shop`"
	}
	schema, err := fs.ReadFile(files, "shop.sql")
	load, failure := fs.ReadFile(files, "shop.pgbench")
	if err := errors.Join(err, failure); err != nil {
		return workload{}, fmt.Errorf("-shop %s: %w", dir, err)
	}
	return workload{origin: origin, table: "orders", schema: string(schema), load: string(load), key: "id = key($1::bigint)",
		scan: "count(*), sum(total)"}, nil
}

// readWide returns the workload with TOAST, bulk loads and vacuum.
func readWide() (workload, error) {
	schema, err1 := scripts.ReadFile("wide.sql")
	load, err2 := scripts.ReadFile("wide.pgbench")
	batch, err3 := scripts.ReadFile("wide-batch.sql")
	return workload{origin: "deploy/test/bench/wide.sql and its load", table: "documents", schema: string(schema), load: string(load),
		batch: string(batch), key: "id = $1::bigint", scan: "count(*), sum(revision), sum(hashtext(body))"}, errors.Join(err1, err2, err3)
}

// scanQuery reads the whole main table.
func (w workload) scanQuery() string {
	return fmt.Sprintf("select row(%s)::text from %s", w.scan, w.table)
}

// keyQuery returns a hash of one row of the main table.
func (w workload) keyQuery() string {
	return fmt.Sprintf("select hashtextextended(t::text, 0) from %s t where %s", w.table, w.key)
}
