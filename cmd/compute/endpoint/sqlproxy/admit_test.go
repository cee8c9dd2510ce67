package sqlproxy

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/compute/endpoint/rights"
	"everpage/cmd/internal/hba"
	"everpage/wal/pg"
)

// Clients without the password share readings of the rules. One with the password always gets the newest.
func TestReadingsOfRules(t *testing.T) {
	file := filepath.Join(t.TempDir(), "hba.conf")
	var readings atomic.Int64
	conninfo, _ := startProxy(t, only(fakeSource{
		now:    func(context.Context) (Moment, error) { return Moment{Branch: 1, LSN: at}, nil },
		rights: func(context.Context, Moment, pg.Oid) (*rights.State, error) { return oneRole("secret"), nil },
		hba:    func(context.Context, Moment) (*hba.Rules, error) { readings.Add(1); return hba.FromFile(file) },
	}))
	expect := func(method, password, code string) {
		t.Helper()
		// A prefetch may still be reading the file.
		if err := errors.Join(os.WriteFile(file+".new", []byte("host all all all "+method), 0o600), os.Rename(file+".new", file)); err != nil {
			t.Fatal(err)
		}
		_, err := pgconn.Connect(t.Context(), conninfo+" dbname=d password="+password)
		if refused, ok := errors.AsType[*pgconn.PgError](err); !ok || refused.Code != code {
			t.Errorf("%s with password %s: %v, want %s", method, password, err, code)
		}
	}
	const admitted = codeTarget // it names no moment
	began := time.Now()
	expect("md5", "secret", admitted) // which allows one prefetch
	for range 20 {
		expect("md5", "wrong", codePassword)
	}
	if got, most := readings.Load(), 2+int64(time.Since(began)/rulesReused); got > most {
		t.Errorf("%d readings, want at most %d", got, most)
	}
	expect("reject", "secret", codeAuthorization)
	expect("md5", "secret", admitted)
	expect("reject", "secret", codeAuthorization) // with a prefetch
	expect("md5", "secret", admitted)
	expect("md5", "wrong", codePassword) // the next login has no prefetch
	expect("scram-sha-256", "secret", codePassword)
}

// The privileges at the latest LSN are read once, even if that is also a session's target.
func TestLatestLSNAsTarget(t *testing.T) {
	now, readings := Moment{Branch: 1, LSN: at}, 0
	p := &source{Source: fakeSource{
		now: func(context.Context) (Moment, error) { return now, nil },
		rights: func(context.Context, Moment, pg.Oid) (*rights.State, error) {
			readings++
			return oneRole("secret"), nil
		},
	}}
	then, err := p.rightsAt(t.Context(), now, 5)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		database pg.Oid
		lsn      pg.LSN
		readings int
	}{{5, at, 1}, {6, at, 2}, {5, at + 1, 3}} {
		now.LSN = c.lsn
		today, err := p.today(t.Context(), c.database, time.Now())
		if err != nil || readings != c.readings || (today.State == then) != (c.readings == 1) {
			t.Errorf("database %d at %s: %d readings, want %d; error: %v", c.database, c.lsn, readings, c.readings, err)
		}
	}
}
