package e2e

import (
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
