//go:build long

package e2e

import (
	"fmt"
	"testing"

	"everpage/deploy/postgres"
	"everpage/deploy/test/pgtest"
)

// The other releases that come with pg_dump. They cover every version of its archive format.
func TestRescueDefinitionsOnOtherMajors(t *testing.T) {
	for _, config := range []pgtest.Config{{Major: 14}, {Major: 16}, {Major: 17, Release: "17.10"}, {Major: 18, Release: "18.4"}} {
		t.Run(fmt.Sprint(config.Major), func(t *testing.T) {
			t.Parallel()
			testRescueDefinitions(t, config)
		})
	}
}

// The build of PostgreSQL 19 that the tests use has no pg_dump. Everything but definitions works without it.
func TestRescueWithoutPgDump(t *testing.T) {
	t.Parallel()
	r := &rescueScene{node: newNode(t), primary: pgtest.New(t, pgtest.Config{Major: 19, Settings: primarySettings()})}
	bin := binOf(t, 19)
	r.common = []string{"--clones", newCloneHome(t, r.node).Dir, "--pg-bin", bin, "--into", r.primary.URI("shop")}
	r.primary.MustSQL(t, "postgres", "create database shop")
	attach(t, r.node, r.primary)
	r.primary.MustSQL(t, "shop", "create table a (id int primary key, v text); insert into a values (1, 'x'); create table b as select 2 as id")
	r.before = caughtUp(t, r.node, r.primary).String()
	r.primary.MustSQL(t, "shop", "alter table a drop v; drop table b")

	refused(t, r.node, 1, []string{"pg_dump of PostgreSQL 19", "postgresql-client-19"}, r.args("b", "--definition")...)
	r.rescue(t, "a", "--column", "v")
	r.rescue(t, "a", "--table", "b")
	r.want(t, "select concat(a, a_rescued, b_rescued) from a, a_rescued, b_rescued", "(1,x)(1,x)(2)")
}

// A dropped table and a dropped column return as they were, wherever their history is read from.
func TestRescueInEachSituation(t *testing.T) {
	inEachSituation(t, map[string]string{"autovacuum": "off"}, func(t *testing.T, s *situation) {
		d := &definitionScene{rescueScene: &rescueScene{primary: s.primary}}
		var err error
		if d.bin, err = postgres.FetchRelease(t.Context(), pgtest.DefaultMajor, ""); err != nil {
			t.Fatal(err)
		}
		s.primary.MustSQL(t, "postgres", "create database shop")
		d.sql(t, definitionSchema, `
			truncate scratch.cache; -- a crash or a failover would empty it
			create table other.notes (id int primary key, body text); grant insert on other.mails to owner;
			insert into other.notes select i, (select string_agg(md5(i || '-' || j), '') from generate_series(1, i % 200) j) from generate_series(1, 1000) i;
			insert into orders (customer, note) select 1 + id % 2, body from other.notes;
			select setval(format('%I.%I', schemaname, sequencename), last_value) from pg_sequences where last_value is not null`)
		oldest := caughtUp(t, s.node, s.primary)
		d.sql(t, "update other.notes set body = reverse(body) where id % 3 = 0; delete from only orders where id % 7 = 0; refresh materialized view sums")
		const digests = `select (select md5(string_agg(o::text, ',' order by id, number)) from orders o),
			(select md5(string_agg(n::text, ',' order by id)) from other.notes n), (select sum from sums)`
		was, sums := d.dump(t, "shop"), fmt.Sprint(s.primary.MustSQL(t, "shop", digests))
		d.before = caughtUp(t, s.node, s.primary).String()
		d.sql(t, "drop table orders cascade; alter table other.notes drop body", "vacuum full other.notes")

		s.happen(oldest)
		if !s.primary.Running() { // the destination is the old primary, on a port that the node does not know
			if s.primary, err = pgtest.Open(t.Context(), s.primary.DataDir(), pgtest.Config{}); err != nil {
				t.Fatal(err)
			}
			pgtest.CloseWith(t, s.primary)
		}
		d.node, d.primary, d.into = s.node, s.primary, []string{"--into", s.primary.URI("shop")}
		d.common = []string{"--clones", newCloneHome(t, d.node).Dir, "--pg-bin", d.bin}
		d.connect(t, "--table", "orders", "--definition")
		d.connect(t, "--table", "notes", "--column", "body")
		if got := fmt.Sprint(s.primary.MustSQL(t, "shop", digests)); got != sums {
			t.Errorf("digests %s, want %s", got, sums)
		}
		d.wantDump(t, "shop", was)
	})
}
