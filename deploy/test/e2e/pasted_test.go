package e2e

import (
	"os/exec"
	"strings"
	"testing"

	"everpage/deploy/test/pgtest"
)

// Names and keys work as commands print them, also after a shell has removed their quotes.
func TestPastedInput_Slow(t *testing.T) {
	t.Parallel()
	u := &tour{t: t, primary: newPrimary(t), node: newNode(t)}
	u.sql(`create table "User" ("userId" int primary key, name text, n int);
		insert into "User" values (1, 'O''Brien', 1), (2, 'x', 1), (3, '''x''', 1);
		create table "Old Items" (); create table "Twin" (); create table twin (); create table plain ()`)
	attach(t, u.node, u.primary)
	endpoint := newEndpoint(t, u.node)
	u.vars = map[string]string{"clones": "--clones=" + endpoint.home.Dir, "endpoint": "--endpoint=" + endpoint.address(), "dir": t.TempDir()}
	u.vars["dropped"] = "public.Old Items"
	u.sql(`drop table "Old Items"`)
	u.vars["xid"] = u.sql(`update "User" set n = 0; select txid_current()`)[0][0]
	refuses := func(code int, text, line string) {
		t.Helper()
		refused(t, u.node, code, []string{text}, append(strings.Fields(line), u.vars["clones"])...)
	}

	u.run("rel find $dropped", `"Old Items".*dropped`)
	u.run("rel size PLAIN", "public.plain")
	u.run("rel size Twin", `(?s)public.twin.*warning: .* write '"Twin"'`)
	u.run("page get postgres.public.User 0 --xid $xid --before --route", `shard \d+ is on \S+; \S+ \(.+\) answered`)
	u.run("changes --table User --since before-xid-$xid $clones", "$xid")
	u.run("changes User --xid $xid $clones", "userId=1")
	u.run("diff --table User --since before-xid-$xid $clones", "userId=1")
	u.run("rescue postgres.public.User --file - $clones", "O'Brien")
	refuses(3, `'"userId"'`, "rescue User --column userId --file -")
	refuses(3, `'"Sales"'`, "rescue --schema Sales --file -")
	refuses(2, `'"User"."n"'`, "undo --add-back User.n "+u.vars["xid"])
	refuses(2, "no relation is named", "changes no-table")
	refuses(3, `write '"Künde"'`, "row history Künde id=1")

	u.run("row history User userId=1, name='O''Brien' $clones", "$xid +update")
	u.run("row history User name='x' $clones", "(?s)userId=3.*another row had the key name='x'")
	u.run("row history User name='y' $clones", "(?s)Versions of name='y' .*No row")
	refuses(2, "quote", "row history User name='x")

	bin, err := pgtest.Fetch(t.Context(), pgtest.DefaultMajor)
	noError(t, err)
	const total = `select sum(n) from "User"`
	runScript := func(undo string) {
		t.Helper()
		line := u.run(undo, `To run it.*\n +(.*)`)
		line = strings.Replace(line, "everpage branch exec", everpage+" branch exec "+u.vars["endpoint"], 1)
		line = strings.Replace(line, "psql ", bin+"/psql ", 1)
		if out, err := exec.CommandContext(t.Context(), "sh", "-c", line).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", line, err, out)
		}
	}
	dev := u.run("branch create dev --from main $endpoint", uriPattern)
	want(t, dev, `update "User" set n = n + 3 where "userId" = 1 returning n`, "3")
	u.vars["inBranch"], err = pgtest.Query(t.Context(), dev, `delete from "User" where "userId" = 1 returning txid_current()`)
	noError(t, err)
	runScript("undo xid-$inBranch --branch dev --file $dir/dev.sql $clones")
	want(t, dev, total, "3")
	want(t, u.run("branch create other --source dev --from main $endpoint", uriPattern), total, "0")
	u.run("branch create main --from dev $endpoint", uriPattern)
	want(t, u.run("branch create child --from main $endpoint", uriPattern), total, "3")

	u.run("undo $xid --dry-run $clones", `undo --xid $xid --clones \S+( --server \S+)? --into`)
	runScript("undo --since before-xid-$xid --touching User --table public.User --file $dir/undo.sql $clones")
	want(t, u.primary.URI("postgres"), total, "3")
	u.run("clone create a $clones", `^clone a is running.*\nconnect with`)
}
