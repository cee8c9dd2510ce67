package sqlproxy

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/compute/endpoint/rights"
	"everpage/wal/pg"
)

// twin is a source whose LSNs and OIDs are those of all others. Its name is the password of r. Beside d it has the
// databases now, and at the target those of then. It refuses to open a server, and tells which one was demanded.
func twin(name string, now, then []string) fakeSource {
	return fakeSource{
		now: func(context.Context) (Moment, error) { return Moment{Branch: 1, LSN: at + 1}, nil },
		rights: func(_ context.Context, m Moment, _ pg.Oid) (*rights.State, error) {
			state, databases := oneRole(name), now
			if m.LSN == at {
				databases = then
			}
			for i, d := range databases {
				state.Databases = append(state.Databases, rights.Database{Oid: pg.Oid(100 + i), Name: d, AllowConnections: true})
			}
			return state, nil
		},
		hba: noRules,
		open: func(_ context.Context, d Demand) (*Server, error) {
			return nil, fmt.Errorf("opened %s in %s", d.Database, name)
		},
	}
}

// serveSources returns a function that logs in as r.
func serveSources(t *testing.T, sources map[string]fakeSource) func(password, conninfo string) error {
	proxy, _ := startProxy(t, several(sources))
	return func(password, conninfo string) error {
		c, err := pgconn.Connect(t.Context(), proxy+" password="+password+" "+conninfo)
		if err == nil {
			t.Cleanup(func() { c.Conn().Close() })
		}
		return err
	}
}

func TestChoiceOfSource(t *testing.T) {
	long := strings.Repeat("x", 63)
	slashed := []string{"billing/kept", "no/source"}
	billing := twin("billing", []string{"kept", "dropped", "a/b", long, "r"}, []string{"kept", "dropped", "a/b", long, "r"})
	broken := func(err error) fakeSource {
		return fakeSource{now: func(context.Context) (Moment, error) { return Moment{}, err }}
	}
	const set, wrongPassword = " options='-c everpage.source=billing'", `password authentication failed for user "r" (SQLSTATE`
	for name, c := range map[string]struct {
		sources map[string]fakeSource
		logins  [][3]string // password, conninfo, error
	}{
		"with default": {map[string]fakeSource{"default": twin("default", slashed, append(slashed, "billing/dropped")), "billing": billing, "dead": broken(errors.New("down"))}, [][3]string{
			{"default", "dbname=d@t", "opened d in default"},
			{"billing", "dbname=d@t", wrongPassword},
			{"billing", "dbname=billing/d@t", "opened d in billing"},
			{"default", "dbname=billing/d@t", wrongPassword},
			{"default", "dbname=default/d@0/16", "opened d in default"},
			{"billing", "dbname=billing/@t", "opened r in billing"},
			{"billing", "dbname=billing/a/b@t", "opened a/b in billing"},
			{"billing", "dbname=billing/" + long + "@t", "opened " + long + " in billing"},
			{"billing", "dbname=billing/d options='-c everpage.at=t'", "opened d in billing"},
			{"billing", "dbname=d@t" + set, "opened d in billing"},
			{"billing", "dbname=d@t Everpage.Source=billing", "opened d in billing"},
			{"billing", "dbname=billing/d@t" + set, `database "billing/d" does not exist`},
			{"default", "dbname=billing/kept@t", "opened billing/kept in default"},
			{"default", "dbname=no/source@t", "opened no/source in default"},
			{"billing", "dbname=kept@t" + set, "opened kept in billing"},
			{"billing", "dbname=billing/dropped@t", "is ambiguous"},
			{"default", "dbname=billing/dropped@t everpage.source=default", "opened billing/dropped in default"},
			{"default", "dbname=d@t everpage.source=nope", wrongPassword},
			{"default", "dbname=d@t options='-c everpage.source='", "the source is empty"},
			{"default", "dbname=d@t everpage.source=default" + set, "different values"},
			{"billing", "dbname=billing/d replication=true", "cannot name its source in the database name"},
			{"dead", "dbname=dead/d@t", "down"},
		}},
		"only one": {map[string]fakeSource{"billing": billing}, [][3]string{
			{"billing", "dbname=d@t", "opened d in billing"},
			{"billing", "dbname=billing/d@t", "opened d in billing"},
			{"billing", "dbname=a/b@t", "opened a/b in billing"},
			{"billing", "dbname=d@t everpage.source=default", wrongPassword},
		}},
		"none implied": {map[string]fakeSource{"billing": billing, "a": twin("a", []string{"b"}, []string{"b"})}, [][3]string{
			{"billing", "dbname=d@t", "no source specified, and the cluster has several (SQLSTATE"},
			{"billing", "dbname=nope/d@t", wrongPassword},
			{"a", "dbname=a/d@t", "opened d in a"},
			{"a", "dbname=a/b@t", "is ambiguous"},
		}},
		"empty default": {map[string]fakeSource{"default": broken(ErrNoData), "billing": billing}, [][3]string{
			{"billing", "dbname=billing/d@t", "opened d in billing"},
		}},
		"unread default": {map[string]fakeSource{"default": broken(errors.New("down")), "billing": billing}, [][3]string{
			{"billing", "dbname=billing/d@t", "could not determine"},
			{"billing", "dbname=d@t" + set, "opened d in billing"},
		}},
	} {
		t.Run(name, func(t *testing.T) {
			logIn := serveSources(t, c.sources)
			for _, l := range c.logins {
				if err := logIn(l[0], l[1]); err == nil || !strings.Contains(err.Error(), l[2]) {
					t.Errorf("%s with password %s: %v, want %s", l[1], l[0], err, l[2])
				}
			}
		})
	}
}

// A default source that hangs delays the sessions of another one only briefly, and keeps its databases.
func TestImpliedSourceHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var hangs atomic.Bool
		implied := twin("default", []string{"billing/kept"}, nil)
		now := implied.now
		implied.now = func(ctx context.Context) (Moment, error) {
			if hangs.Load() {
				<-ctx.Done()
			}
			return now(ctx)
		}
		p := &Proxy{Config: several(map[string]fakeSource{"default": implied, "billing": twin("billing", nil, nil)})}
		for _, c := range [][2]string{{"billing/d", "billing"}, {"billing/d", "billing"}, {"billing/kept", "default"}} {
			ctx, cancel := context.WithCancel(t.Context())
			src, err := p.choose(ctx, []string{"default", "billing"}, &wanted{path: c[0], database: c[0]})
			if err != nil || src.name != c[1] {
				t.Errorf("%s: %v, want source %s", c[0], err, c[1])
			}
			cancel()
			p.running.Wait()
			hangs.Store(true)
			time.Sleep(time.Second) // so that the last reading is old
		}
	})
}

// Roles and databases of two sources have their own connection limits, although their OIDs are the same.
func TestLimitsOfSources(t *testing.T) {
	var counts sessionCounts
	state := &rights.State{Roles: map[pg.Oid]rights.Role{10: {Oid: 10, ConnectionLimit: 1}}, Databases: []rights.Database{{Oid: 5, ConnectionLimit: 1}}}
	for i, name := range []string{"default", "billing", "billing"} {
		_, err := counts.connect(&visit{source: &source{name: name}, role: state.Roles[10], database: state.Databases[0], today: &present{State: state}, then: state})
		if (err != nil) != (i == 2) {
			t.Errorf("session %d, of %s: %v", i, name, err)
		}
	}
}
