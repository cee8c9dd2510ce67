package sqlproxy

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"everpage/wal/pg"
)

// Sessions that begin at once with the same text are at the same moment, and so are later ones while its server stays unused for a while at most.
func TestRelativeMoments(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var f moments
		now, there := pg.LSN(0), true
		begin := func() (pg.LSN, func()) {
			m, release, err := f.find("app", "10min_ago", "", func(Moment) bool { return there }, func() (Moment, error) {
				time.Sleep(time.Second) // of the bubble's clock, in which others come
				now++
				return Moment{LSN: now}, nil
			})
			if err != nil {
				t.Error(err)
			}
			return m.LSN, release
		}
		all := make(chan pg.LSN)
		for range 5 {
			go func() {
				at, release := begin()
				defer release()
				all <- at
			}()
		}
		for range 5 {
			if at := <-all; at != 1 {
				t.Errorf("a session that began beside others is at %s", at)
			}
		}
		for _, c := range []struct {
			after time.Duration
			there bool
			want  pg.LSN
		}{{fixedFor - time.Second, true, 1}, {fixedFor + time.Second, true, 2}, {time.Second, false, 3}} {
			time.Sleep(c.after)
			there = c.there
			at, release := begin()
			if at != c.want {
				t.Errorf("%s later, with a server %t: %s, want %s", c.after, c.there, at, c.want)
			}
			release()
		}
		unknown := errors.New("no such moment")
		for range 2 { // it may be there by the next time
			_, release, err := f.find("app", "deploy", "", nil, func() (Moment, error) { return Moment{}, unknown })
			if release(); !errors.Is(err, unknown) {
				t.Error(err)
			}
		}
	})
}

// A moment is found wherever drivers put settings.
func TestWanted(t *testing.T) {
	for name, p := range map[string]map[string]string{
		"name":      {"database": "shop@10min_ago"},
		"options":   {"database": "shop", "options": "-c Everpage.At=10min_ago -c work_mem=5MB"},
		"parameter": {"database": "shop", "everpage.at": "10min_ago"},
	} {
		p["user"] = "app"
		if w, err := parseWanted(p); err != nil || w.target != "10min_ago" || w.database != "shop" {
			t.Errorf("%s: %+v, %v", name, w, err)
		}
	}
}

// An empty moment, as from an unset variable, does not mean the newest state.
func TestEmptyMoment(t *testing.T) {
	for _, replication := range []string{"false", "true"} {
		for _, given := range [][2]string{{"options", "-c everpage.at="}, {"options", `--everpage.at=\ `}, {"everpage.at", ""}, {"database", "shop@"}} {
			_, err := parseWanted(map[string]string{"user": "app", "replication": replication, given[0]: given[1]})
			if _, ok := errors.AsType[*TargetError](err); !ok {
				t.Errorf("%q with replication=%s: %v", given, replication, err)
			}
		}
	}
}
