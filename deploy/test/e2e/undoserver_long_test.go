//go:build long

package e2e

import (
	"fmt"
	"testing"

	"everpage/wal/pg"
)

func TestUndoServersInEachSituation(t *testing.T) {
	for major := pg.MajorFirst; major <= pg.MajorLast; major++ {
		t.Run(fmt.Sprint(major), func(t *testing.T) { testUndoServers(t, int(major)) })
	}
}

// The lock table has PostgreSQL's default size.
func TestUndoManyTables(t *testing.T) {
	t.Parallel()
	s := undoScene{T: t, node: newNode(t), database: "postgres", primary: newPrimary(t, map[string]string{"max_connections": "100"})}
	s.common = []string{"--clones", newCloneHome(t, s.node).Dir}
	s.commit(`do $$ begin for i in 1..300 loop execute format(
		'create table t%s (id serial primary key, v text unique, up int references t1); insert into t%1$s values (default, 1, 1)', i); end loop; end $$`)
	attach(t, s.node, s.primary)
	if v := s.undo(0, s.commit("drop schema public cascade"), s.into()...); len(v.Tables) != 300 {
		t.Errorf("it wrote to %d tables", len(v.Tables))
	}
	s.wantRows("t300", "(1,1,1)")
}
