package undo_test

import (
	"fmt"
	"os"
	"regexp"
	"strconv"
	"testing"

	"everpage/deploy/test/recording"
)

const logPlans = `load 'auto_explain'; set auto_explain.log_min_duration = 0; set auto_explain.log_nested_statements = on;
	set auto_explain.log_analyze = on; set auto_explain.log_timing = off`

// mostRows returns the most rows that one node of a logged plan has produced.
func (s stage) mostRows() (most float64) {
	log, err := os.ReadFile(s.Primary.LogFile())
	s.must(err)
	for _, m := range regexp.MustCompile(`actual rows=([\d.]+) loops=(\d+)`).FindAllStringSubmatch(string(log), -1) {
		rows, err := strconv.ParseFloat(m[1], 64)
		s.must(err)
		loops, err := strconv.ParseFloat(m[2], 64)
		s.must(err)
		most = max(most, rows*loops)
	}
	return most
}

func TestCheckOfIndexedForeignKeyIsLinear(t *testing.T) {
	const rows = 10_000
	s := stage{t, recording.New(t,
		"create table customers (id int primary key)",
		"insert into customers select generate_series(0, 999)",
		"create table orders (id int primary key, customer int references customers, note text)",
		fmt.Sprintf("insert into orders select i, i %% 1000, repeat('x', 100) from generate_series(1, %d) i", rows),
		"create index on orders (customer)",
		"analyze customers, orders",
	)}
	plan := s.plan(undoOptions{}, s.Commit("delete from orders"))
	s.must(s.apply(plan, s.connect(logPlans)))
	if most := s.mostRows(); most < rows || most > 20*rows {
		t.Errorf("the undo of %d rows has a plan node with %.0f rows", rows, most)
	}
}
