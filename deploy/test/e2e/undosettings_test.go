package e2e

import (
	"testing"

	"everpage/deploy/test/pgtest"
)

// The stored day of one instant tells under which zone it was computed: March 1 in New York, and March 2 in Tokyo.
func TestUndoAndRescueUnderTheSettingsOfARole_Slow(t *testing.T) {
	t.Parallel()
	s := newTwinScene(t, pgtest.Config{})
	s.database = "zoned"
	s.onServer("alter system set timezone = 'America/New_York'", "select pg_reload_conf()", "create role app login", "create database {db} owner app")
	s.commit(`set role app; create function day(timestamptz) returns date immutable language sql as 'select $1::date';
		create table visits (id int primary key, at timestamptz, day date generated always as (day(at)) stored);
		insert into visits values (1, '2025-03-02 03:00+00')`)
	const day = "select day from visits"
	applyFromTokyo := func(xid string, flags ...string) {
		t.Helper()
		if out, err := inZone(t, s.node, "Asia/Tokyo", s.args(xid, flags...)...).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	intoServer := []string{"--into", s.primary.URI("postgres"), "--apply"}

	// PGTZ does not count, for an owner or in a rebuilt database.
	applyFromTokyo(s.commit("delete from visits"), "--into", s.primary.URI(s.database)+"&user=app", "--apply")
	s.want(day, "2025-03-01")
	applyFromTokyo(s.onServer("drop database {db} (force)"), intoServer...)
	s.want(day, "2025-03-01")

	// The zone of the application's role counts when the role is named.
	s.onServer("alter role app in database {db} set timezone = 'Asia/Tokyo'")
	xid := s.commit("delete from visits")
	if got := s.followOffers(1, xid); got != "--settings-of app; --settings-of postgres" {
		t.Errorf("the refusal offers %s", got)
	}
	rescue := append([]string{"rescue", "zoned.public.visits", "--xid", xid, "--before", "--as", "visits", "--append", "--into", s.primary.URI(s.database)}, s.common...)
	refused(t, s.node, 1, []string{"--settings-of"}, rescue...)
	s.node.Must(t, append(rescue, "--settings-of", "app")...)
	s.want(day, "2025-03-02")

	xid = s.onServer("drop database {db} (force)")
	refused(t, s.node, 1, []string{"--settings-of app"}, s.args(xid, intoServer...)...)
	s.undo(0, xid, append(intoServer, "--settings-of", "app")...)
	s.want(day, "2025-03-02")

	// A successor gets that setting only from the undo.
	xid = s.onServer("drop database {db} (force)")
	s.onServer("create database {db} owner app")
	s.refused(xid, "--settings-of", s.into()...)
	s.undo(0, xid, s.into("--settings-of", "app")...)
	s.want(day, "2025-03-02")
}
