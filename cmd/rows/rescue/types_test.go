package rescue

import (
	"fmt"
	"strings"
	"testing"

	"everpage/deploy/test/recording"
)

// No method lets the destination read an old text in another sense. All but --append run as scripts.
func TestChangedTypes_Slow(t *testing.T) {
	const (
		schema = `create type e as enum ('pro'); create type c as (plan e, fax numeric); create domain d as c[];
			create table a (id int primary key, v d); insert into a values (1, '{"(pro,1.5)"}')`
		reused   = "alter type e rename value 'pro' to 'legacy'; alter type e add value 'pro'"
		replaced = "alter type c drop attribute fax, add attribute mobile numeric"
		harmless = "alter type c rename attribute fax to telefax; alter type e add value 'free' before 'pro'"
	)
	accidents := map[string]string{"append": "delete from a;", "v": "alter table a drop v;", "definition": "drop table a;"}
	// want is the column's type and value, or a part of the error.
	cases := []struct{ how, later, want string }{
		{"append", replaced, "attributes of type"},
		{"append", harmless, `d {"(pro,1.5)"}`},
		{"v", reused, "'pro' of type"},
		{"v", "alter type c alter attribute fax type numeric(9, 0)", "attributes of type"},
		{"v", harmless, `d {"(pro,1.5)"}`},
		{"definition", reused, "'pro' of type"},
		{"copy", reused, `text {"(pro,1.5)"}`},
		{"copy", "alter type c add attribute more int", `text {"(pro,1.5)"}`},
		{"copy", harmless, `d {"(pro,1.5)"}`},
	}
	var setup []string
	for i := range cases {
		setup = append(setup, fmt.Sprintf("create schema s%d; set search_path = s%[1]d; %s", i, schema))
	}
	r := recording.New(t, append(setup, "create database past template postgres")...)
	for i, c := range cases {
		t.Run(c.how, func(t *testing.T) {
			path := fmt.Sprintf("set search_path = s%d;", i)
			r.Commit(path + accidents[c.how] + c.later)
			b, from, to := prepareBatch(t, r, "past", c.how, fmt.Sprintf("s%d.a", i))
			var result *Result
			var err error
			if c.how == "append" {
				result, err = b.Into(t.Context(), from, to)
			} else {
				var script strings.Builder
				result, err = b.Script(t.Context(), from, &script, false)
				succeed(t, err)
				_, err = r.Primary.Psql(t.Context(), recording.Database, script.String(), nil)
			}
			got := fmt.Sprint(err)
			if err == nil {
				got = fmt.Sprint(r.Primary.MustSQL(t, recording.Database, path+"select pg_typeof(v), v from "+result.As))
			}
			if !strings.Contains(got, c.want) {
				t.Errorf("after %s: got %s, want %s", c.later, got, c.want)
			}
		})
	}
}
