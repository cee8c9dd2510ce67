//go:build long

package undomodel

// This file runs one recovery for many histories through the command line, and gives each its part of the report.

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
)

const (
	exitUsage    = 2
	exitConflict = 7
)

// answer is what undo or rescue printed.
type answer struct {
	code    int
	message string

	Conflicts   []conflict
	Unreverted  []struct{ Table string }
	LeftOut     []struct{ Table, Object, Reason string } `json:"left_out"`
	SkippedXIDs []json.Number                            `json:"skipped_xids"`

	rescuedTable // if it is the only one
	Tables       []rescuedTable
}

type conflict struct {
	Table, Reason string
	Key           struct {
		ID int `json:"id,string"`
	}
}

type rescuedTable struct {
	As      string
	Skipped int
}

// recover runs and judges a recovery. A failure counts only for the histories that it names. The others get another
// chance, in halves if it names none: in this database if a command can select them alone, or else in a new one.
func (b *batch) recover(r Recovery, trials []*trial) {
	if len(trials) == 0 {
		return
	}
	a := b.command(r, trials)
	separable := r.Rescue || r.needsOwnTransactions()
	alone := b.size == 1 || (separable && len(trials) == 1)
	var others []*trial
	for _, t := range trials {
		if a.code == 0 || alone || a.blames(t) {
			b.judge(t, r, a)
		} else {
			others = append(others, t)
		}
	}
	b.checkModels(others)
	groups := [][]*trial{others}
	if len(others) == len(trials) {
		b.t.Logf("a failure names no running history: %s", a.message)
		groups = [][]*trial{trials[:len(trials)/2], trials[len(trials)/2:]}
	}
	for _, group := range groups {
		if separable {
			b.recover(r, group)
		} else {
			b.runFromStart(group)
		}
	}
}

// needsOwnTransactions reports whether a conflict in one history would affect the others of a selected transaction.
func (r Recovery) needsOwnTransactions() bool { return !r.Rescue && !r.SkipConflicts }

func (b *batch) command(r Recovery, trials []*trial) *answer {
	args := slices.Concat(r.command(), b.selection(r, trials), b.flags, []string{"-o", "json", "--into", b.primary.URI(b.database)})
	b.commands++
	result := b.node.Run(b.t.Context(), args...)
	if result.Code == exitUsage || result.Code < 0 { // a panic has that code too
		b.t.Fatalf("%q: %s", args, result.Stderr)
	}
	a := &answer{code: result.Code, message: strings.TrimSpace(result.Stderr)}
	if result.Code != 0 && result.Stdout == "" {
		return a
	}
	if err := json.Unmarshal([]byte(result.Stdout), a); err != nil {
		b.t.Fatalf("%v: %s%s", err, result.Stdout, result.Stderr)
	}
	return a
}

// command returns the command and the flags that do not depend on the histories.
func (r Recovery) command() []string {
	args := []string{"undo", "--apply"}
	switch {
	case len(r.Append) > 0:
		args = []string{"rescue", "--append", "--before"}
	case r.Rescue:
		args = []string{"rescue", "--definition", "--before"}
	}
	if r.Merge {
		args = append(args, "--merge")
	}
	if r.EmptyNewTables {
		args = append(args, "--empty-new-tables")
	}
	if r.SkipConflicts {
		args = append(args, "--skip-conflicts")
	}
	if r.SkipTransactions {
		args = append(args, "--skip-transactions")
	}
	return args
}

// selection returns the flags that select the transactions or tables of some histories.
func (b *batch) selection(r Recovery, trials []*trial) (args []string) {
	var xids []string
	for _, t := range trials {
		for _, selected := range r.Selected {
			xids = append(xids, t.xids[selected])
		}
		for _, table := range r.Append {
			name := t.schema + "." + table.String()
			args = append(args, "--table", b.database+"."+name, "--as", name)
		}
		if r.Rescue && len(r.Append) == 0 {
			args = append(args, "--table", b.database+"."+t.schema+".child")
		}
	}
	if r.Rescue { // before the first, none of the histories had taken that step
		xids = xids[:1]
	}
	slices.Sort(xids)
	return append(args, "--xid", strings.Join(slices.Compact(xids), ","))
}

// blames reports whether a failure names a table of a history.
func (a *answer) blames(t *trial) bool {
	_, reasons := a.report(t)
	return len(reasons) > 0 || t.isNamed(Parent, a.message) || t.isNamed(Child, a.message)
}

// isNamed reports whether a text names a table of the history, or one of its partitions.
func (t *trial) isNamed(table Table, text string) bool {
	return strings.Contains(strings.ReplaceAll(text, `"`, ""), t.schema+"."+table.String())
}

// report returns a history's part of an answer, and the reasons for all that was left alone.
func (a *answer) report(t *trial) (r Report, reasons []string) {
	for table := range tableCount {
		admit := func(name string, key int, reason string) {
			if t.isNamed(table, name) {
				r.Rows[table] = append(r.Rows[table], key)
				reasons = append(reasons, name+" "+reason)
			}
		}
		for _, c := range a.Conflicts {
			admit(c.Table, c.Key.ID, fmt.Sprintf("id=%d: %s", c.Key.ID, c.Reason))
		}
		for _, part := range a.LeftOut {
			if strings.HasPrefix(part.Object, "some values of column") && t.isNamed(table, part.Object) {
				r.Unfilled[table] = true
				reasons = append(reasons, part.Object+" are left out: "+part.Reason)
				continue
			}
			admit(part.Table+part.Object, anyKey, "is left out: "+part.Reason)
		}
		for _, rescued := range append(a.Tables, a.rescuedTable) {
			if rescued.Skipped > 0 {
				admit(rescued.As, anyKey, fmt.Sprint("skipped ", rescued.Skipped))
			}
		}
		for _, column := range a.Unreverted {
			r.Unreverted[table] = r.Unreverted[table] || t.isNamed(table, column.Table)
		}
	}
	for step := range t.history {
		if slices.Contains(a.SkippedXIDs, json.Number(t.xids[step])) {
			r.Transactions = append(r.Transactions, step)
			reasons = append(reasons, fmt.Sprintf("step %d is left out", step))
		}
	}
	return r, reasons
}

// judge has the model judge what a command did to a history.
func (b *batch) judge(t *trial, r Recovery, a *answer) {
	report, reasons := a.report(t)
	if a.code != 0 && a.code != exitConflict {
		t.refusals = append(t.refusals, a.message)
		reasons = append(reasons, a.message)
	}
	o := Outcome{Report: &report, Failed: a.code != 0, Conflict: a.code != 0 || len(reasons) > 0}
	fault := b.observe(t, &o)
	fmt.Fprintf(&t.script, "-- %s %v %v: exit code %d, %v\n", strings.Join(r.command(), " "), r.Selected, r.Append, a.code, o.Tables)
	for _, reason := range reasons {
		fmt.Fprintln(&t.script, "--  ", reason)
	}
	before, plain := t.Tables(), t.Plain()
	t.last = t.Judge(r, o)
	t.finished = o.Failed && !r.Rescue && !r.needsOwnTransactions() // its batch is given up
	t.tally.count(t.last, o, before)
	switch {
	case fault != "":
		t.last.Fault = fault
	case t.last.Fault == "" && t.last.Unobstructed && o.Conflict && plain:
		t.last.Fault = "the conflict is needless"
	}
}
