package rights_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/compute/endpoint/rights"
	"everpage/deploy/test/recording"
	"everpage/pageapi"
)

// privileges lists what PostgreSQL itself allows each role.
const privileges = `select concat_ws(' ', rolname, p, relname, attname)
	from pg_roles r, pg_class c join pg_attribute on attrelid = c.oid, unnest(array['select', 'update']) p
	where r.oid >= 16384 and c.oid >= 16384 and attnum > 0 and has_column_privilege(r.oid, c.oid, attnum, p) order by 1`

// A restricted server of the past allows exactly what the primary allowed then and still allows.
func TestRecordedRestriction(t *testing.T) {
	r := recording.New(t, `create role team; create role unchanged in role team; create role expelled in role team;
		create role narrowed; create role demoted superuser; create role promoted; create role reader in role pg_read_all_data;
		create table t (a int, b int); grant select on t to team; grant select, update on t to narrowed`)
	allowed := func() []string { return slices.Concat(r.Primary.MustSQL(t, recording.Database, privileges)...) }
	before := allowed()
	now := r.Commit(`revoke team from expelled; revoke all on t from narrowed; grant select (a) on t to narrowed;
		alter role demoted nosuperuser; grant all on t to promoted; revoke pg_read_all_data from reader`)
	after := allowed()
	want := slices.DeleteFunc(before, func(p string) bool { return !slices.Contains(after, p) })

	ctx := t.Context()
	read := func(at pageapi.Position) *rights.State {
		const postgresOID = 5
		catalogs, _, err := r.Pages.Catalogs(ctx, at)
		if err != nil {
			t.Fatal(err)
		}
		state, err := rights.Read(ctx, catalogs, at.LSN, postgresOID)
		if err != nil {
			t.Fatal(err)
		}
		return state
	}
	then, today := read(r.Start), read(now.Position)
	for name, lost := range map[string]bool{"unchanged": false, "promoted": false, "expelled": true, "narrowed": true, "demoted": true, "reader": true} {
		if role, ok := then.Role(name); !ok || rights.Lost(role.Oid, then, then, today) != lost {
			t.Errorf("role %s (found: %t): Lost is not %t", name, ok, lost)
		}
	}
	if sql := rights.Restrict(then, then).SQL; sql != "" {
		t.Errorf("unchanged rights are restricted by %s", sql)
	}
	err := r.Clone(ctx, r.Start, func(config *pgconn.Config) error {
		conn, err := pgconn.ConnectConfig(ctx, config)
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		if err := conn.Exec(ctx, rights.Restrict(then, today).SQL).Close(); err != nil {
			return err
		}
		result := conn.ExecParams(ctx, privileges, nil, nil, nil, nil).Read()
		if got := fmt.Sprintf("%q", slices.Concat(result.Rows...)); got != fmt.Sprintf("%q", want) || len(want) == 0 {
			t.Errorf("the restricted server allows %s, want %q", got, want)
		}
		return result.Err
	})
	if err != nil {
		t.Fatal(err)
	}
}
