package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"
)

// order is a row of the table orders, by column name.
type order map[string]string

var orderColumns = []string{"id", "customer", "state", "total", "changed", "note", "details"}

// numbered is a condition for the orders with the numbers from first to last, in steps. Orders are numbered from 1.
func numbered(first, last, step int) string {
	return fmt.Sprintf("id = any (array(select key(generate_series(%d, %d, %d))))", first, last, step)
}

// readOrders returns orders of the primary by their id.
func (s *shop) readOrders(ctx context.Context, condition string) (map[string]order, error) {
	rows, err := s.primary.SQL(ctx, "postgres", "select "+strings.Join(orderColumns, ", ")+" from orders where "+condition)
	orders := map[string]order{}
	for _, r := range rows {
		orders[r[0]] = order{}
		for i, name := range orderColumns {
			orders[r[0]][name] = r[i]
		}
	}
	return orders, err
}

// rowsResult is what changes, row history and undo print, as far as it is used here.
type rowsResult struct {
	Rows         []struct{ Old, New order }
	Versions     []struct{ Row order }
	Transactions []struct{ XID json.Number }
	Tables       []struct{ Inserted, Updated, Deleted int }
	Incidents    []struct{ Command string }
	Offers       []struct{}

	TransactionCount int `json:"transaction_count"`
	ConflictCount    int `json:"conflict_count"`
}

// question is a command with a test of its result.
type question struct {
	args    []string
	correct func(rowsResult) bool
}

// showTransaction asks for a transaction that updated the rows before to the rows after.
func showTransaction(xid string, before, after map[string]order) question {
	return question{[]string{"changes", "--xid", xid}, func(r rowsResult) bool {
		olds, news := map[string]order{}, map[string]order{}
		for _, row := range r.Rows {
			olds[row.Old["id"]], news[row.Old["id"]] = row.Old, row.New
		}
		return len(r.Rows) == len(before) && maps.EqualFunc(olds, before, maps.Equal) && maps.EqualFunc(news, after, maps.Equal)
	}}
}

// listTransactions asks for the transactions that stand out, which are the given ones.
func listTransactions(xids ...string) question {
	return question{[]string{"changes"}, func(r rowsResult) bool {
		var listed []string
		for _, t := range r.Transactions {
			listed = append(listed, t.XID.String())
		}
		slices.Sort(listed)
		return slices.Equal(listed, slices.Sorted(slices.Values(xids)))
	}}
}

// rowHistory asks for the versions of an order from first to last, each of which adds 1 to its total.
func rowHistory(first, last order, span ...string) question {
	return question{append([]string{"row", "history", "orders", "id=" + first["id"]}, span...), func(r rowsResult) bool {
		var start int
		for i, v := range r.Versions {
			var units int
			if _, err := fmt.Sscanf(v.Row["total"], "%d.", &units); err != nil || i > 0 && units != start+i {
				return false
			}
			start = units - i
		}
		return len(r.Versions) > 0 && maps.Equal(r.Versions[0].Row, first) && maps.Equal(r.Versions[len(r.Versions)-1].Row, last)
	}}
}

// commandTimeout keeps one command from holding up the other measurements.
const commandTimeout = 10 * time.Minute

// ask runs a command, and returns its duration and its largest resident set in MiB.
func (s *shop) ask(ctx context.Context, q question) (seconds, peak float64, err error) {
	return s.askForExitCode(ctx, q, 0)
}

// askForExitCode is ask for a command that must exit with a code.
func (s *shop) askForExitCode(ctx context.Context, q question, code int) (seconds, peak float64, err error) {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, s.everpage, slices.Concat(q.args, []string{"--server", s.node.Address(), "--clones", s.clones.Dir, "-o", "json", "--quiet"})...)
	cmd.Stderr = os.Stderr
	began := time.Now()
	out, err := cmd.Output()
	seconds = time.Since(began).Seconds()
	if got := cmd.ProcessState.ExitCode(); got != code {
		return 0, 0, errors.Join(fmt.Errorf("everpage %v exited with code %d, want %d", q.args, got, code), err)
	}
	var r rowsResult
	if err := json.Unmarshal(out, &r); err != nil {
		return 0, 0, fmt.Errorf("everpage %v: %w", q.args, err)
	}
	if !q.correct(r) {
		return 0, 0, fmt.Errorf("everpage %v printed a wrong result: %.1000s", q.args, out)
	}
	return seconds, float64(cmd.ProcessState.SysUsage().(*syscall.Rusage).Maxrss) / 1024, nil
}

// askCold times a command once with empty caches, and then repeatedly.
func (s *shop) askCold(ctx context.Context, q question) (first, repeated measured, err error) {
	if err := s.emptyCaches(ctx); err != nil {
		return first, repeated, err
	}
	var seconds []float64
	// A slow command is repeated less often.
	for began := time.Now(); len(seconds) < 2 || len(seconds) <= s.runs && time.Since(began) < 20*time.Second; {
		took, _, err := s.ask(ctx, q)
		if err != nil {
			return first, repeated, err
		}
		seconds = append(seconds, took)
	}
	return of("first run", "s", seconds[0]), of("repeated", "s", seconds[1:]...), nil
}
