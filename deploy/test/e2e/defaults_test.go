package e2e

import (
	"os/exec"
	"os/user"
	"strings"
	"testing"

	"everpage/deploy/test/nodetest"
)

func TestLocalAccountReadsOnlyItsSource_Slow(t *testing.T) {
	t.Parallel()
	account, err := user.Lookup("postgres")
	if err != nil {
		account, err = user.Lookup("nobody")
	}
	noError(t, err)
	asPostgres := func(n *nodetest.Node, source string) (string, error) {
		out, err := exec.CommandContext(t.Context(), "setpriv", "--reuid", account.Uid, "--regid", account.Gid, "--clear-groups",
			"env", "HOME=/", everpage, "lsn", "--server", n.Address(), "--source", source).CombinedOutput()
		return string(out), err
	}
	n := newNode(t)
	attach(t, n, newPrimary(t))
	attach(t, n.Source("billing"), newPrimary(t))
	restart := func(roles string) {
		t.Helper()
		n.Kill9()
		n.SetBinary(everpage, "EVERPAGE_LOCAL_ROLES="+roles)
		noError(t, n.StartAgain(t.Context()))
	}

	restart("")
	if out, err := asPostgres(n, "default"); err == nil || !strings.Contains(out, "--local-roles "+account.Username+"=reader:SOURCE") {
		t.Errorf("by default: %v: %s", err, out)
	}
	noRole := []string{"the standby's account", "--local-roles"}
	refused(t, n, 1, noRole, "clone", "create", "standby", "--standby", "--source", "default", "--clones", newCloneHome(t, n).Dir)
	restart(account.Username + "=reader:billing")
	if out, err := asPostgres(n, "billing"); err != nil {
		t.Errorf("its own source: %v: %s", err, out)
	}
	if out, err := asPostgres(n, "default"); err == nil {
		t.Errorf("another source: %s", out)
	}
}

// No remaining row shows that the migration removed the sign.
func TestUnconfirmedCastIsRefused_Slow(t *testing.T) {
	t.Parallel()
	s := undoScene{T: t, node: newNode(t), primary: newPrimary(t), database: "postgres"}
	s.common = []string{"--clones", newCloneHome(t, s.node).Dir}
	s.commit("create table items (id int primary key, price int); insert into items values (1, 10), (2, 20), (3, -30), (4, 40)")
	attach(t, s.node, s.primary)
	xid := s.commit("delete from items where id = 3")
	s.commit("alter table items alter price type bigint using abs(price)")
	const rows = "select count(*) from items"

	advice := []string{"--accept casts"}
	wantText(t, s.node.Must(t, s.args(xid)...), advice...)
	refused(t, s.node, 1, advice, s.args(xid, s.into()...)...)
	refused(t, s.node, 1, advice, s.args(xid, "--file", "-")...)
	rescue := append([]string{"rescue", "items", "--xid", xid, "--before", "--append", "--as", "items", "--into", s.primary.URI("postgres")}, s.common...)
	refused(t, s.node, 1, advice, rescue...)
	s.want(rows, "3")

	s.undo(0, xid, append(s.into(), "--accept", "casts")...)
	s.want(rows, "4")
}
