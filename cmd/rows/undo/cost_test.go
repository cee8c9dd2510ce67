package undo_test

import (
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"everpage/deploy/test/recording"
)

const logPlans = `load 'auto_explain'; set auto_explain.log_min_duration = 0; set auto_explain.log_nested_statements = on;
	set auto_explain.log_analyze = on; set auto_explain.log_timing = off`

// planCounts matches the rows that a plan node has returned, with its loops, or those that it has discarded.
var planCounts = regexp.MustCompile(`actual rows=([\d.]+) loops=(\d+)|Rows Removed by [A-Za-z ]+: (\d+)`)

// rowsRead sums the rows that passed through all nodes of the logged plans on staged rows. It also returns the costliest plan.
func (s stage) rowsRead() (total float64, costliest string) {
	log, err := os.ReadFile(s.Primary.LogFile())
	s.must(err)
	number := func(text string) float64 {
		n, err := strconv.ParseFloat(text, 64)
		s.must(err)
		return n
	}
	var most float64
	for plan := range strings.SplitSeq(string(log), "Query Text:") {
		if !strings.Contains(plan, " on everpage_") { // queries of catalogs would hide a growing cost behind a constant one
			continue
		}
		var rows, loops float64
		for _, m := range planCounts.FindAllStringSubmatch(plan, -1) {
			if m[2] != "" {
				loops = number(m[2])
			}
			rows += number(m[1]+m[3]) * loops
		}
		total += rows
		if rows > most {
			most, costliest = rows, plan
		}
	}
	return total, costliest
}

// costTables has tables with each kind of key and reference. All have the columns of the view data.
const costTables = `
	create table parent (like data, primary key (id), unique (v));
	create table indexed (like data, primary key (id), foreign key (up) references parent);
	create index on indexed (up);
	create table unindexed (like data, primary key (id), foreign key (up) references parent);
	create table tree (like data, primary key (up, id), unique (id), foreign key (up) references tree (id), unique (v) deferrable);
	create table keyless (like data, foreign key (up) references parent);
	create table partial (like data, primary key (id), exclude using gist (int4range(v, v + 1) with &&));
	create unique index on partial (v) where note is null and up is not null;
	create table parts (like data, primary key (id), foreign key (up) references parent) partition by hash (id);
	create table parts0 partition of parts for values with (modulus 2, remainder 0);
	create table parts1 partition of parts for values with (modulus 2, remainder 1);`

// inCostTables repeats a statement for each of those tables, without checking foreign keys.
func inCostTables(statement string) string {
	sql := "set local session_replication_role = replica;"
	for _, table := range []string{"parent", "indexed", "unindexed", "tree", "keyless", "partial", "parts"} {
		sql += strings.ReplaceAll(statement, "{table}", table) + ";\n"
	}
	return sql
}

// costCase is an accident, with the state of the statistics at its undo.
type costCase struct {
	spared     int // the tables have so many other rows for each damaged one
	accident   string
	statistics string
}

func (c costCase) rowsRead(t *testing.T, rows int) (float64, string) {
	s := stage{t, recording.New(t,
		fmt.Sprintf("create view data as select i as id, i as up, i as v, null::text as note from generate_series(1, %d) i", rows*(1+c.spared)),
		costTables, inCostTables("insert into {table} table data"),
	)}
	s.Primary.MustSQL(t, recording.Database, "alter system set autovacuum = off", "select pg_reload_conf()")
	accident := s.Commit(inCostTables(strings.ReplaceAll(c.accident, "{rows}", strconv.Itoa(rows))))
	plan := s.plan(undoOptions{}, accident)
	if c.statistics != "" {
		s.Commit(inCostTables(c.statistics))
	}
	s.must(s.apply(plan, s.connect(logPlans)))
	total, costliest := s.rowsRead()
	s.Commit(inCostTables(`do $$ begin
		assert not exists ((table {table} except all table data) union all (table data except all table {table})), '{table} differs'; end $$`))
	return total, costliest
}

func (c costCase) testLinear(t *testing.T) { testLinear(t, c.rowsRead) }

// testLinear compares the cost of an undo at two sizes.
func testLinear(t *testing.T, rowsRead func(t *testing.T, rows int) (float64, string)) {
	const rows = 200
	few, _ := rowsRead(t, rows)
	many, costliest := rowsRead(t, 10*rows)
	t.Logf("the primary has read %.0f and %.0f rows: %.1f times as many", few, many, many/few)
	if few < rows || many > 15*few {
		t.Errorf("ten times the rows cost more than 15 times as much; the costliest plan is:%s", costliest)
	}
	// Tables of a few pages are scanned instead of searched, which inflates the smaller count.
	if pairs := float64(10 * rows * 10 * rows); many >= pairs {
		t.Errorf("that is as much as one join of each row with each; the costliest plan is:%s", costliest)
	}
}

func TestCostOfDeleteIsLinear_Slow(t *testing.T) {
	costCase{accident: "delete from {table}", statistics: "analyze {table}"}.testLinear(t)
}
