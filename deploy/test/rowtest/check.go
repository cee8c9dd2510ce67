package rowtest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"

	"everpage/deploy/test/nodetest"
	"everpage/wal/pg"
)

// The JSON of the commands.
type (
	event  struct{ Kind, Table string }
	counts struct {
		Table                      string
		Inserted, Updated, Deleted int
	}
	transaction struct {
		XID    uint32
		Commit pg.LSN `json:"commit_lsn"`
		Before pg.LSN `json:"before_lsn"`
		Events []event
		Tables []counts
	}
	answer struct {
		transaction
		Rows         []change
		Transactions []transaction
		Unreadable   []struct{ Table, Reason string }
	}
)

// Checker compares the commands with the oracles.
type Checker struct {
	Node   *nodetest.Node
	Clones *nodetest.Clones
	Args   []string // added to every command, such as --pg-bin or --branch
	Random *rand.Rand
	// Sample bounds the transactions, and the tables, that are checked. 0 means all.
	Sample int
	// Commands are those to check: any of "xid", "table", "notable", "diff" and "undo". The oracles are always compared.
	Commands []string
	// Report is called with each disagreement.
	Report func(text string)

	commits  []Commit
	contents map[int]content // after the commit with this index
	last     content
	passed   map[string]int
}

// Commands are all that a Checker can check.
var Commands = []string{"xid", "table", "notable", "diff", "undo"}

// Check checks the commits after the first, which marks the start of the span. It returns how many checks of each kind
// passed. An error means that the checks could not be made.
func (k *Checker) Check(ctx context.Context, commits []Commit) (map[string]int, error) {
	k.commits, k.contents, k.passed = commits, map[int]content{}, map[string]int{}
	var indexes []int
	for i := 1; i < len(commits); i++ {
		indexes = append(indexes, i)
	}
	for _, i := range sample(k, indexes) {
		if err := k.checkCommit(ctx, i); err != nil {
			return k.passed, fmt.Errorf("%s: %w", commits[i], err)
		}
	}
	end := len(commits) - 1
	if err := errors.Join(k.load(ctx, 0), k.load(ctx, end)); err != nil {
		return k.passed, err
	}
	whole := compare(k.contents[0], k.contents[end])
	for _, root := range sample(k, slices.Sorted(maps.Keys(whole.net))) {
		k.checkDiff(ctx, root, 0, end)
		k.checkTable(ctx, root, whole)
	}
	k.checkNotable(ctx)
	k.checkUnreadable(ctx)
	return k.passed, nil
}

// sample returns at most k.Sample elements of a list, in their order.
func sample[T any](k *Checker, list []T) []T {
	for k.Sample > 0 && len(list) > k.Sample {
		i := k.Random.IntN(len(list))
		list = slices.Delete(list, i, i+1)
	}
	return list
}

func (k *Checker) wants(command string) bool { return slices.Contains(k.Commands, command) }

// judge counts a check as passed, or reports its first few disagreements.
func (k *Checker) judge(check, subject string, found []string) bool {
	if len(found) == 0 {
		k.passed[check]++
		return true
	}
	text := fmt.Sprintf("%s, %s: %d disagreements", check, subject, len(found))
	for _, line := range found[:min(len(found), 4)] {
		text += fmt.Sprintf("\n  %.500s", line)
	}
	k.Report(text)
	return false
}

// run runs a command and decodes its output, which a command that fails may have, too.
func (k *Checker) run(ctx context.Context, args ...string) (a answer, err error) {
	r := k.Node.Run(ctx, slices.Concat(args, k.Args, []string{"--clones", k.Clones.Dir, "-o", "json"})...)
	err = json.Unmarshal([]byte(r.Stdout), &a)
	if r.Code != 0 {
		err = fmt.Errorf("everpage %s: exit code %d: %s", strings.Join(args, " "), r.Code, strings.TrimSpace(r.Stderr))
	}
	return a, err
}

// onClone reads the content after a commit from a new clone, and then calls fn, if there is one, with the clone's URI.
func (k *Checker) onClone(ctx context.Context, i int, fn func(uri string) error) (err error) {
	s, err := k.Clones.Create(ctx, append([]string{"oracle", "--lsn", k.commits[i].After.String()}, k.Args...)...)
	if err != nil {
		return err
	}
	defer func() {
		if r := k.Node.Run(ctx, "clone", "rm", s.Name, "--clones", k.Clones.Dir); r.Code != 0 {
			err = errors.Join(err, errors.New(r.Stderr))
		}
	}()
	c, err := readContent(ctx, s.URI)
	if err != nil {
		return err
	}
	c.share(k.last)
	k.contents[i], k.last = c, c
	if fn == nil {
		return nil
	}
	return fn(s.URI)
}

func (k *Checker) load(ctx context.Context, i int) error {
	if k.contents[i] != nil {
		return nil
	}
	return k.onClone(ctx, i, nil)
}

func (k *Checker) checkCommit(ctx context.Context, i int) error {
	if err := k.load(ctx, i-1); err != nil {
		return err
	}
	if err := k.onClone(ctx, i, func(uri string) error { return k.checkUndo(ctx, i, uri) }); err != nil {
		return err
	}
	c, clones := k.commits[i], compare(k.contents[i-1], k.contents[i])
	if c.decoded != nil && !c.unreadable {
		decoded := slices.DeleteFunc(slices.Clone(*c.decoded), func(ch change) bool {
			_, exists := clones.byName[ch.Table]
			return c.ddl && !exists // created and dropped in the transaction
		})
		k.judge("oracles", c.String(), clones.disagreements(decoded, rules{cancels: c.cancels, midway: c.ddl, exempt: c.undecoded()}))
	}
	for _, xid := range []uint32{c.XID, c.Subxid} {
		if xid != 0 && k.wants("xid") {
			k.checkXID(ctx, c, xid, clones)
		}
	}
	// The transaction's writes precede this span, if another commit came between them and its own.
	if changed := clones.changed(); len(changed) > 0 {
		k.checkDiff(ctx, changed[k.Random.IntN(len(changed))], i-1, i)
	}
	return nil
}

// undecoded returns the tables of which logical decoding does not see every change.
func (c Commit) undecoded() (tables []string) {
	for _, e := range c.events {
		if e.Kind != "create" && e.Kind != "alter" {
			tables = append(tables, e.Table)
		}
	}
	return tables
}

func (k *Checker) checkXID(ctx context.Context, c Commit, xid uint32, clones *comparison) {
	a, err := k.run(ctx, "changes", "--xid", fmt.Sprint(xid))
	if c.unreadable {
		k.judge("unreadable", c.String(), a.unnamed("other_method", err))
		return
	}
	if err != nil && !c.inDoubt(a, clones) {
		k.judge("changes --xid", c.String(), []string{err.Error()})
		return
	}
	rules := rules{byKey: true}
	found := slices.Concat(c.misdescribed(a.transaction), a.inconsistent(clones), clones.disagreements(a.Rows, rules))
	if c.decoded != nil {
		found = append(found, clones.mispaired(a.Rows, *c.decoded, c.undecoded())...)
	}
	if k.judge("changes --xid", c.String(), found) {
		k.control(c.String(), clones, a.Rows, rules)
	}
}

// inDoubt reports whether an answer names only tables that the transaction may have written to, for all that pages can
// tell: one of another access method that changed meanwhile, or that or an unlogged one if it changed nothing else.
func (c Commit) inDoubt(a answer, clones *comparison) bool {
	for _, u := range a.Unreadable {
		name, traceless := qualified(u.Table), len(clones.changed()) == 0
		if (name != "public.other_method" || !c.overlaps && !traceless) && (name != "public.unlogged" || !traceless) {
			return false
		}
	}
	return len(a.Unreadable) > 0
}

// control makes sure that the comparison rejects falsified variants of an answer that it accepted.
func (k *Checker) control(subject string, clones *comparison, rows []change, rules rules) {
	if len(rows) == 0 {
		return
	}
	var found []string
	for what, wrong := range falsified(rows, k.Random.IntN(len(rows))) {
		if len(clones.disagreements(wrong, rules)) == 0 {
			found = append(found, what+" was not noticed")
		}
	}
	k.judge("negative control", subject, found)
}

// misdescribed returns how a transaction's ID, position and events differ from the commit's.
func (c Commit) misdescribed(t transaction) (found []string) {
	if t.XID != c.XID || t.Before < c.Before-pageHeader || t.Commit <= t.Before || t.Commit > c.After {
		found = append(found, fmt.Sprintf("transaction %d at %s to %s, want %d within %s to %s", t.XID, t.Before, t.Commit, c.XID, c.Before, c.After))
	}
	for _, want := range c.events {
		if !slices.ContainsFunc(t.Events, func(e event) bool { return e.Kind == want.Kind && qualified(e.Table) == want.Table }) {
			found = append(found, fmt.Sprintf("the event %v is missing from %v", want, t.Events))
		}
	}
	for _, e := range t.Events {
		known := slices.Contains(c.events, event{e.Kind, qualified(e.Table)})
		if !known && (!c.ddl || slices.Contains([]string{"truncate", "rewrite", "detach"}, e.Kind)) {
			found = append(found, fmt.Sprintf("the event %v is invented", e))
		}
	}
	return found
}

// pageHeader is the most by which the server's insert position can exceed the end of the last record.
const pageHeader = 40

// inconsistent returns how an answer's kinds and totals contradict its rows.
func (a answer) inconsistent(clones *comparison) (found []string) {
	totals := bag{}
	root := func(name string) string {
		if v, ok := clones.byName[qualified(name)]; ok {
			return v.root()
		}
		return name
	}
	for _, ch := range a.Rows {
		if ch.Kind != ch.kind() || ch.Database != database {
			found = append(found, fmt.Sprintf("a row of kind %q in database %q, want %q in %q", ch.Kind, ch.Database, ch.kind(), database))
		}
		totals.add(root(ch.Table)+" "+ch.Kind, 1)
	}
	for _, t := range a.Tables {
		totals.add(root(t.Table)+" insert", -t.Inserted)
		totals.add(root(t.Table)+" update", -t.Updated)
		totals.add(root(t.Table)+" delete", -t.Deleted)
	}
	if len(totals) > 0 {
		found = append(found, fmt.Sprintf("rows less totals: %v", totals))
	}
	return found
}

// checkUndo undoes a transaction on a clone as of its commit. That must give the content before it; it may be
// refused only for DDL or a table in doubt, and must then change nothing.
func (k *Checker) checkUndo(ctx context.Context, i int, uri string) error {
	if !k.wants("undo") {
		return nil
	}
	c, want, check := k.commits[i], k.contents[i-1], "undo"
	_, refusal := k.run(ctx, "undo", "--xid", fmt.Sprint(c.XID), "--into", strings.Replace(uri, "/postgres?", "/"+database+"?", 1), "--apply")
	var found []string
	if refusal != nil {
		want, check = k.contents[i], "undo refused"
		doubt := c.overlaps && strings.Contains(refusal.Error(), "other_method")
		if !c.ddl && !doubt && len(compare(k.contents[i-1], want).changed()) > 0 {
			found = append(found, refusal.Error())
		}
	} else if c.unreadable {
		found = append(found, "it succeeded without the rows that it cannot read")
	}
	got, err := readContent(ctx, uri)
	if err != nil {
		return err
	}
	if c.ddl && refusal == nil {
		got = got.definedAs(want)
	}
	got.share(want)
	difference := compare(want, got)
	for _, v := range difference.tables {
		if v.before == nil || v.after == nil || v.before.root != v.after.root || !maps.Equal(v.before.columns, v.after.columns) {
			found = append(found, "the definition differs: "+v.root())
		}
	}
	kept := rules{exempt: []string{"public.retyped"}} // its wider type stays, and prints the same values differently
	k.judge(check, c.String(), append(found, difference.disagreements(nil, kept)...))
	return nil
}

func (k *Checker) span(from, to int) []string {
	return []string{"--from", k.commits[from].After.String(), "--to", k.commits[to].After.String()}
}

// checkDiff compares diff with the clones after two commits, if the table exists at the second.
func (k *Checker) checkDiff(ctx context.Context, root string, from, to int) {
	var oid string
	for _, t := range k.contents[to] {
		if t.root == root {
			oid = t.rootOID
		}
	}
	if oid == "" || !k.wants("diff") {
		return
	}
	subject := fmt.Sprintf("%s from %s to %s", root, k.commits[from], k.commits[to])
	a, err := k.run(ctx, append([]string{"diff", root, "--database", database}, k.span(from, to)...)...)
	if err != nil {
		k.judge("diff", subject, []string{err.Error()})
		return
	}
	clones, rules := compare(k.contents[from].under(oid), k.contents[to].under(oid)), rules{byKey: true}
	if k.judge("diff", subject, append(a.inconsistent(clones), clones.disagreements(a.Rows, rules)...)) {
		k.control(subject, clones, a.Rows, rules)
	}
}

// listed runs changes over the whole span and returns its transactions by ID, with those that are invented or repeated.
func (k *Checker) listed(ctx context.Context, args ...string) (byXID map[uint32]transaction, found []string) {
	a, err := k.run(ctx, slices.Concat([]string{"changes"}, args, k.span(0, len(k.commits)-1))...)
	if err != nil {
		return nil, []string{err.Error()}
	}
	byXID = map[uint32]transaction{}
	for _, t := range a.Transactions {
		if _, again := byXID[t.XID]; again || !slices.ContainsFunc(k.commits[1:], func(c Commit) bool { return c.XID == t.XID }) {
			found = append(found, fmt.Sprintf("invented or repeated: %+v", t))
		}
		byXID[t.XID] = t
	}
	return byXID, found
}

// checkTable compares the transactions that changes lists for a table with every commit that an oracle has seen.
func (k *Checker) checkTable(ctx context.Context, root string, whole *comparison) {
	if !k.wants("table") {
		return
	}
	listed, found := k.listed(ctx, root, "--database", database)
	for i := 1; i < len(k.commits) && listed != nil; i++ {
		c := k.commits[i]
		t, ok := listed[c.XID]
		hasEvent := slices.ContainsFunc(c.events, func(e event) bool { return e.Table == root })
		if ok {
			c.events = slices.DeleteFunc(slices.Clone(c.events), func(e event) bool {
				return e.Table != root && !slices.ContainsFunc(t.Events, func(got event) bool { return qualified(got.Table) == e.Table })
			})
			found = append(found, c.misdescribed(t)...)
		} else if hasEvent {
			found = append(found, fmt.Sprintf("%s is missing, with its events %v", c, c.events))
		}
		var removed, added int
		for _, n := range t.Tables {
			removed, added = removed+n.Deleted+n.Updated, added+n.Inserted+n.Updated
		}
		wantRemoved, wantAdded, known := k.netCounts(i, root, whole)
		if known && (removed != wantRemoved || added != wantAdded) {
			found = append(found, fmt.Sprintf("%s: %+v, want %d old rows and %d new ones", c, t.Tables, wantRemoved, wantAdded))
		}
	}
	k.judge("changes TABLE", root, found)
}

// netCounts returns how many rows a commit removed from a table and added to it, if an oracle has seen that.
func (k *Checker) netCounts(i int, root string, whole *comparison) (removed, added int, known bool) {
	c, net := k.commits[i], bag{}
	switch {
	case k.contents[i-1] != nil && k.contents[i] != nil:
		net = compare(k.contents[i-1], k.contents[i]).net[root]
	case c.decoded != nil && !slices.Contains(c.undecoded(), root):
		for _, ch := range *c.decoded {
			if v, ok := whole.byName[ch.Table]; ok && v.root() == root {
				if ch.Old != nil {
					net.add(v.common(ch.Old), -1)
				}
				if ch.New != nil {
					net.add(v.common(ch.New), +1)
				}
			}
		}
	default:
		return 0, 0, false
	}
	for _, n := range net {
		removed, added = removed+max(-n, 0), added+max(n, 0)
	}
	return removed, added, true
}

// checkNotable makes sure that changes without a table lists every transaction with DDL or many rows.
func (k *Checker) checkNotable(ctx context.Context) {
	if !k.wants("notable") {
		return
	}
	listed, found := k.listed(ctx)
	for _, c := range k.commits[1:] {
		if t, ok := listed[c.XID]; ok {
			found = append(found, c.misdescribed(t)...)
		} else if c.notable && listed != nil {
			found = append(found, c.String()+" is missing")
		}
	}
	k.judge("changes", "the whole span", found)
}

// checkUnreadable makes sure that no command answers "no changes" for a table that it cannot read.
func (k *Checker) checkUnreadable(ctx context.Context) {
	for _, table := range sample(k, slices.Clone(unreadable)) {
		for check, command := range map[string]string{"table": "changes", "diff": "diff"} {
			if !k.wants(check) {
				continue
			}
			a, err := k.run(ctx, append([]string{command, table, "--database", database}, k.span(0, len(k.commits)-1)...)...)
			k.judge("unreadable", command+" "+table, a.unnamed(table, err))
		}
	}
}

// unnamed returns a disagreement unless the command failed and named a table as unreadable.
func (a answer) unnamed(table string, err error) []string {
	for _, u := range a.Unreadable {
		if err != nil && qualified(u.Table) == qualified(table) && u.Reason != "" {
			return nil
		}
	}
	return []string{fmt.Sprintf("%s is not named: unreadable: %v, error: %v", table, a.Unreadable, err)}
}
