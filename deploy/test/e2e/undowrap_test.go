package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

// One accident precedes the wraparound of transaction IDs, and one follows it. The IDs 0 to 2 between them never end.
func TestUndoAcrossWraparound(t *testing.T) {
	t.Parallel()
	bin := binOf(t, pgtest.DefaultMajor)
	s := undoScene{T: t, node: newNode(t), primary: newPrimaryAtXID(t, bin, 1<<32-50), database: "postgres"}
	s.common = []string{"--clones", newCloneHome(t, s.node).Dir, "--pg-bin", bin}
	s.commit("create table t (id int primary key, v int); insert into t values (1, 10), (2, 20)")
	attach(t, s.node, s.primary)

	const epoch = "select txid_current() >> 32"
	before := s.commit("delete from t where id = 1")
	s.want(epoch, "0")
	s.primary.MustSQL(t, s.database, "do $$ begin for i in 1..50 loop perform txid_current(); commit; end loop; end $$")
	s.want(epoch, "1")
	after := s.commit("update t set v = 0")

	s.undo(0, before+","+after, s.into()...)
	s.wantRows("t", "(1,10) (2,20)")
}

// newPrimaryAtXID starts a server whose rows are frozen, and which assigns a given transaction ID next.
func newPrimaryAtXID(t *testing.T, bin string, xid pg.TransactionID) *pgtest.Server {
	settings := primarySettings()
	settings["autovacuum"] = "off"
	primary := pgtest.New(t, pgtest.Config{Settings: settings})
	primary.MustSQL(t, "postgres", "vacuum freeze")
	noError(t, primary.Stop(t.Context(), pgtest.Fast))

	owner := accountOfServer(t, primary)
	reset := exec.CommandContext(t.Context(), filepath.Join(bin, "pg_resetwal"), "-x", fmt.Sprint(xid), "-u", fmt.Sprint(xid), primary.DataDir())
	reset.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: owner.Uid, Gid: owner.Gid, NoSetGroups: true}}
	noError(t, reset.Run())

	// The server needs the segment of pg_xact for that ID.
	segment := filepath.Join(primary.DataDir(), "pg_xact", fmt.Sprintf("%04X", xid/pg.XactsPerPage/pg.SLRUPagesPerSegment))
	noError(t, os.Rename(filepath.Join(primary.DataDir(), "pg_xact", "0000"), segment))
	noError(t, os.WriteFile(segment, make([]byte, pg.SLRUPagesPerSegment*pg.BlockSize), 0o600))
	noError(t, primary.StartAgain(t.Context()))
	return primary
}
