//go:build long

package undo_test

import (
	_ "embed"
	"flag"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"everpage/deploy/test/recording"
)

//go:embed testdata/everykind.sql
var everyKind string

var ddlSample = flag.Int("ddl-sample", 1, "drop only every Nth object of the schema that has every kind")

const removeEveryKind = `drop schema if exists s cascade; drop publication if exists feed, whole;
	drop foreign data wrapper if exists wrapper cascade; drop access method if exists pile, tree;`

// dropsQuery lists a statement for each object that can be dropped by itself.
const dropsQuery = `with objects (class, id, part) as (
		select classid, objid, 0 from pg_depend union select refclassid, refobjid, 0 from pg_depend union select tableoid, oid, 0 from pg_am
		union select c.tableoid, c.oid, attnum from pg_attribute join pg_class c on c.oid = attrelid
			where attnum > 0 and attinhcount = 0 and relkind in ('r', 'p', 'f') and reloftype = 0)
	select distinct case type
		when 'table column' then format('alter table s.%I drop %I cascade', names[2], names[3])
		when 'foreign table column' then format('alter table s.%I drop %I cascade', names[2], names[3])
		when 'table constraint' then format('alter table s.%I drop constraint %I cascade', names[2], names[3])
		when 'default value' then format('alter table s.%I alter %I drop default', names[2], names[3])
		when 'domain constraint' then format('alter domain %s drop constraint %I', names[1], arguments[1])
		when 'publication relation' then format('alter publication %I drop table s.%I', arguments[1], names[2])
		when 'publication namespace' then format('alter publication %I drop tables in schema s', arguments[1])
		when 'default acl' then 'alter default privileges in schema s revoke all on tables from reader'
		when 'user mapping' then format('drop user mapping for %I server %I', names[1], arguments[1])
		when 'operator of access method' then 'alter operator family s.numbers using btree drop operator 3 (int, bigint)'
		when 'function of access method' then 'alter operator family s.numbers using btree drop function 1 (int, bigint)'
		else format('drop %s %s cascade', replace(replace(type, '-', ' '), ' object', ''), replace((pg_identify_object(class, id, part)).identity, ' on language', ' language')) end
	from objects, pg_identify_object_as_address(class, id, part) a (type, names, arguments)
	where id >= 16384 and names[1] !~ '^pg_t' and not exists (select from pg_depend where (classid, objid, objsubid) = (class, id, part) and deptype in ('i', 'e', 'P'))
		and not exists (select from pg_constraint where (tableoid, oid) = (class, id) and (coninhcount > 0 or contype = 'n'))
		and not exists (select from pg_attrdef d join pg_attribute on (attrelid, attnum) = (adrelid, adnum) where (d.tableoid, d.oid) = (class, id) and attgenerated <> '')
	union values ('drop owned by reader cascade'), ('drop owned by keeper cascade'), ('alter table s.users alter badge drop identity') order by 1`

// contents counts the lines of the definitions, each with its entry's heading, and the rows.
func (s *objectScene) contents(t *testing.T) map[string]int {
	dump, err := exec.CommandContext(t.Context(), s.bin+"/pg_dump", "--schema-only", s.Primary.URI(recording.Database)).Output()
	succeed(t, err)
	counts := map[string]int{}
	heading := ""
	columnOrder := strings.NewReplacer("(v, id) WHERE", "(id, v) WHERE", "ON buyer, id", "ON id, buyer") // of a publication and of statistics
	for line := range strings.Lines(columnOrder.Replace(string(dump))) {
		if strings.HasPrefix(line, "-- Name: ") {
			heading, _, _ = strings.Cut(line, ";")
		} else if !strings.ContainsAny(line[:1], "\\-\n") {
			counts[heading+": "+strings.TrimRight(line, ",\n")]++
		}
	}
	const rows = `select relname, query_to_xml(format('select to_jsonb(t) from only %s t order by 1', oid::regclass), false, true, '')::text
		from pg_class where oid >= 16384 and relkind in ('r', 'm') and relispopulated and relpersistence = 'p'`
	for _, row := range s.Primary.MustSQL(t, recording.Database, rows) {
		counts[fmt.Sprint(row)]++
	}
	return counts
}

func TestUndoDropOfEveryKind(t *testing.T) {
	s := newObjectScene(t, "create role reader; create role keeper", everyKind)
	want := s.contents(t)
	for drops := range slices.Chunk(s.Primary.MustSQL(t, recording.Database, dropsQuery), *ddlSample) {
		drop := drops[0][0]
		t.Run(drop, func(t *testing.T) {
			s.Commit(removeEveryKind + everyKind)
			s.Primary.MustSQL(t, recording.Database, "vacuum", "begin", drop, "rollback")
			_, err := s.apply(t, s.plan(t, s.Commit(drop)))
			succeed(t, err)
			surplus := s.contents(t)
			for line, n := range want {
				surplus[line] -= n
			}
			for line, n := range surplus {
				if n != 0 {
					t.Errorf("%+d: %s", n, line)
				}
			}
		})
	}
}
