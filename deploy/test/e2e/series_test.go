package e2e

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"everpage/deploy/test/pgtest"
)

// The printed commands lead from one row to a job amid other writes to its table, and one undo reverts two jobs, a
// migration and a single transaction.
func TestSeries_Slow(t *testing.T) {
	t.Parallel()
	s := &rowHistoryScene{primary: pgtest.New(t, pgtest.Config{Major: pgtest.DefaultMajor, Settings: primarySettings(rowHistorySettings)})}
	s.read(t, newNode(t))
	sql := func(statements ...string) [][]string { return s.primary.MustSQL(t, "postgres", statements...) }
	sql("create table tickets (id int primary key, status int default 1, views int default 0); insert into tickets select generate_series(1, 900)",
		"create table tags (id int primary key); insert into tags select generate_series(1, 500)",
		"create table a as table tags; create table b as table tags")
	attach(t, s.node, s.primary)
	sql(`do $$ begin for i in 1..300 loop
		update tickets set views = views + 1 where id = 900; commit;
		update tickets set status = 9 where id = i and i between 101 and 160; commit;
		end loop; for i in 1..20 loop delete from tags where id = i; commit; end loop; end $$`)
	tag := sql("select txid_current() - 10")[0][0]
	single := sql("update tickets set views = 5 where id = 130 returning xmin")[0][0]
	drop := sql("drop table a", "drop table b; select txid_current()")[0][0]
	caughtUp(t, s.node, s.primary)

	// follow runs a command, and returns the flags of the first "everpage changes" that it prints after a text.
	follow := func(text string, args ...string) []string {
		t.Helper()
		out := s.node.Must(t, slices.Concat(args, s.common)...)
		match := regexp.MustCompile(regexp.QuoteMeta(text) + `(?s:.*?)\n  everpage changes (\S+ \S+)`).FindStringSubmatch(out)
		if match == nil {
			t.Fatalf("no command follows %q:\n%s", text, out)
		}
		return strings.Fields(match[1])
	}
	xid := follow("update of status:", "row", "history", "tickets", "id=130")
	job := follow("a series of 60 transactions", "changes", xid[0], xid[1])
	deletes := follow("a series of ", "changes", "--xid", tag)
	steps := follow("steps that ran together", "changes", "--xid", drop)

	into := []string{"--into", s.primary.ConnString("postgres"), "--apply"}
	s.node.Must(t, slices.Concat([]string{"undo", "--xid", single}, xid, job, deletes, steps, into, s.common)...)
	got := sql("select sum(status), sum(views), (select count(*) from tags natural join a natural join b where id <= 20) from tickets")[0]
	if want := []string{"900", "300", "20"}; !slices.Equal(got, want) {
		t.Errorf("after the undo, the sums are %v, want %v", got, want)
	}
}

// The list and the view of a member offer the same whole job, and name the work that began and ended it.
func TestEndsOfJobs_Slow(t *testing.T) {
	t.Parallel()
	s := &rowHistoryScene{primary: pgtest.New(t, pgtest.Config{Major: pgtest.DefaultMajor, Settings: primarySettings(rowHistorySettings)})}
	s.read(t, newNode(t))
	sql := func(statements ...string) [][]string { return s.primary.MustSQL(t, "postgres", statements...) }
	commit := func(statement string) string { return sql(statement + "; select txid_current()")[0][0] }
	run := func(args ...string) string { return s.node.Must(t, slices.Concat(args, s.common)...) }
	// flags returns those of the first command of a kind that follows a text.
	flags := func(out, text, command string) []string {
		t.Helper()
		match := regexp.MustCompile(text + `(?s:.*?)everpage ` + command + `((?: --(?:xid|episode) \S+)+)`).FindStringSubmatch(out)
		if match == nil {
			t.Fatalf("no %s follows %q:\n%s", command, text, out)
		}
		return strings.Fields(match[1])
	}
	undo := func(selection []string) {
		run(slices.Concat([]string{"undo"}, selection, []string{"--into", s.primary.ConnString("postgres"), "--apply"})...)
	}
	sql("create table prices (id int primary key, cents int default 1, views int default 0); insert into prices select generate_series(1, 1300)",
		"create table libraries (id int primary key, deleted bool default false); insert into libraries values (1), (2)",
		"create table assets (id int primary key, library int references libraries)",
		"insert into assets select g, g / 1000 + 1 from generate_series(0, 1199) g")
	attach(t, s.node, s.primary)

	var batches []string
	for from := 0; from < 1230; from += 200 {
		batches = append(batches, commit(fmt.Sprintf("update prices set cents = 0 where id > %d and id <= least(%[1]d + 200, 1230)", from)))
		sql("update prices set views = views + 1 where id = 1300")
	}
	caughtUp(t, s.node, s.primary)
	listed := flags(run("changes"), "Next:", "undo")
	for _, member := range []string{batches[2], batches[len(batches)-1]} {
		if offered := flags(run("changes", "--xid", member), "Next:", "undo"); !slices.Equal(offered, listed) {
			t.Errorf("the view of %s offers %q, and the list %q", member, offered, listed)
		}
	}
	undo(listed)
	if got, want := sql("select sum(cents), sum(views) from prices")[0], []string{"1300", "7"}; !slices.Equal(got, want) {
		t.Errorf("after the undo of the batches, the sums are %v, want %v", got, want)
	}

	mark := commit("update libraries set deleted = true where id = 1")
	var member string
	for from := 0; from < 1000; from += 200 {
		member = commit(fmt.Sprintf("delete from assets where id >= %d and id < %[1]d + 200", from))
	}
	finish := commit("delete from libraries where id = 1")
	caughtUp(t, s.node, s.primary)
	list := run("changes")
	view := run("changes", "--xid", member)
	for _, named := range []string{
		`update\s+public.libraries\s+(?:\(deleted\)\s+)?in\s+transaction\s+` + mark,
		`delete\s+(?:from\s+)?public.libraries\s+in\s+transaction\s+` + finish,
	} {
		for _, out := range []string{list, view} {
			if !regexp.MustCompile(named).MatchString(out) {
				t.Errorf("no note matches %q:\n%s", named, out)
			}
		}
	}
	listed = flags(list, "Next:", "undo")
	if offered := flags(view, "Next:", "undo"); !slices.Equal(offered, listed) {
		t.Errorf("the view of %s offers %q, and the list %q", member, offered, listed)
	}
	undo(append(listed, "--xid", mark, "--xid", finish))
	if got := sql("select count(*) from assets a join libraries l on l.id = a.library where not deleted")[0][0]; got != "1200" {
		t.Errorf("after the undo, %s assets are in libraries that are not deleted, want 1200", got)
	}
}
