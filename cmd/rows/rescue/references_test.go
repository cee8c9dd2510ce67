package rescue

import (
	"fmt"
	"strings"
	"testing"

	"everpage/deploy/test/recording"
)

func TestKeysOfOtherRows(t *testing.T) {
	const (
		schema = `create table p (id int primary key, name text, phone int); insert into p values (1, 'a', 111), (2, 'a', 222);
			create table c (p int references p); insert into c values (1)`
		reuse    = "delete from p where id = 1; insert into p values (1, 'new')"
		update   = "update p set name = 'b'"
		exchange = "alter table p alter id type int using 3 - id"
		taken    = "have taken the keys"
	)
	cases := []struct {
		name, column, before, after string // before and after the script is written
		trust                       bool
		refusal                     string
	}{
		{name: "reused", before: reuse, trust: true, refusal: taken},
		{name: "unreferenced", before: "delete from p where id = 2; insert into p values (2)"},
		{name: "updated", before: update},
		{name: "updated_later", after: update, refusal: "--trust-keys"},
		{name: "trusted", after: update, trust: true},
		{name: "exchanged", before: exchange, refusal: taken},
		{name: "exchanged_equals", column: "phone", before: "alter table p drop phone;" + exchange, refusal: taken},
	}
	var setup []string
	for _, c := range cases {
		setup = append(setup, fmt.Sprintf("create schema %s; set search_path = %[1]s; %s", c.name, schema))
	}
	r := recording.New(t, append(setup, "create database past template postgres")...)
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			path := "set search_path = " + c.name + ";"
			r.Commit(path + "drop table c;" + c.before)
			how, table := "definition", ".c"
			if c.column != "" {
				how, table = c.column, ".p"
			}
			b, from, _ := prepareBatch(t, r, "past", how, c.name+table)
			b.TrustKeys = c.trust
			var script strings.Builder
			_, err := b.Script(t.Context(), from, &script, false)
			succeed(t, err)
			r.Primary.MustSQL(t, recording.Database, path+c.after)
			out, err := r.Primary.Psql(t.Context(), recording.Database, script.String(), nil)
			if (err == nil) != (c.refusal == "") || !strings.Contains(fmt.Sprint(out, err), c.refusal) {
				t.Errorf("the error is %v, want %q", err, c.refusal)
			}
		})
	}
}
