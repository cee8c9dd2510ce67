package rescue

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/rows/life/undomark"
	"everpage/deploy/test/recording"
	"everpage/pageapi"
	"everpage/wal/pg"
)

func TestLaterHistory_Slow(t *testing.T) {
	r := recording.New(t, `create table a (id int primary key, v int); insert into a values (1, 10), (2, 20);
		create table undone (like a including all); insert into undone table a;
		create table retyped (like a including all); insert into retyped values (1, 10), (2, 20), (3, 30)`, "create database past template postgres")

	// Without other columns, only the undo's mark shows that a row is the old one.
	t.Run("returned rows", func(t *testing.T) {
		accident := r.Commit("delete from undone")
		mark, _ := undomark.Emit([]pg.TransactionID{accident.XID}, nil, "true")
		r.Commit("insert into undone values (1, 10), (2, 20); select " + mark)
		r.Commit("delete from a")
		r.Commit("insert into a values (1, 10), (2, 20)")
		r.Commit("alter table undone drop v; alter table a drop v")
		succeed(t, rescueFrom(t, r, "past", "v", "undone"))
		if got := fmt.Sprint(r.Primary.MustSQL(t, recording.Database, "table undone order by id")); got != "[[1 10] [2 20]]" {
			t.Errorf("got %s", got)
		}
		if err := rescueFrom(t, r, "past", "v", "a"); !strings.Contains(fmt.Sprint(err), "have taken the keys") {
			t.Errorf("after an ordinary insertion, the error is %v", err)
		}
	})

	// The check of the migration needs clones, which fail. Only history that is gone may be done without.
	t.Run("errors", func(t *testing.T) {
		r.Commit("delete from retyped where id = 2")
		r.Commit("alter table retyped alter v type bigint")
		rescueWith := func(code pageapi.Code) (*Result, error) {
			b, from, to := prepareBatch(t, r, "past", "append", "retyped")
			defer to.Close(t.Context())
			b.history.Clone = func(context.Context, pageapi.Position, func(*pgconn.Config) error) error {
				return pageapi.Errorf(code, "no page")
			}
			return b.Into(t.Context(), from, to)
		}
		for _, code := range []pageapi.Code{pageapi.Corrupt, pageapi.Internal, pageapi.Unavailable, pageapi.Exhausted} {
			if _, err := rescueWith(code); pageapi.CodeOf(err) != code || !strings.Contains(err.Error(), "no page") {
				t.Errorf("with %s, the error is %v", code, err)
			}
		}
		result, err := rescueWith(pageapi.OutOfWindow)
		succeed(t, err)
		if result.Rows != 1 || !strings.Contains(fmt.Sprint(result.Notes), "the later history cannot be read") {
			t.Errorf("got %+v", result)
		}
	})
}
