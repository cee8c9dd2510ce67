package sqlproxy

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/hba"
	"everpage/cmd/internal/rights"
	"everpage/wal/pg"
)

// Clients without the password share readings of the rules. One with the password always gets the newest.
func TestReadingsOfRules(t *testing.T) {
	l, err := net.Listen("tcp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "hba.conf")
	var readings atomic.Int64
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	defer func() { cancel(); <-done }()
	go func() {
		done <- Serve(ctx, l, Config{
			Now:    func(context.Context) (Moment, error) { return Moment{Branch: 1, LSN: at}, nil },
			Rights: func(context.Context, Moment, pg.Oid) (*rights.State, error) { return oneRole("secret"), nil },
			HBA:    func(context.Context, Moment) (*hba.Rules, error) { readings.Add(1); return hba.FromFile(file) },
			Log:    slog.New(slog.DiscardHandler),
		})
	}()
	expect := func(method, password, code string) {
		t.Helper()
		if err := os.WriteFile(file, []byte("host all all all "+method), 0o600); err != nil {
			t.Fatal(err)
		}
		_, err := pgconn.Connect(ctx, fmt.Sprintf("host=127.0.0.1 port=%d user=r password=%s sslmode=disable dbname=d", l.Addr().(*net.TCPAddr).Port, password))
		if refused, ok := errors.AsType[*pgconn.PgError](err); !ok || refused.Code != code {
			t.Errorf("%s with password %s: %v, want %s", method, password, err, code)
		}
	}
	began := time.Now()
	for range 20 {
		expect("md5", "wrong", codePassword)
	}
	if got, most := readings.Load(), 1+int64(time.Since(began)/rulesReused); got > most {
		t.Errorf("%d readings, want at most %d", got, most)
	}
	const admitted = codeTarget // it names no moment
	expect("reject", "secret", codeAuthorization)
	expect("md5", "secret", admitted)
	expect("scram-sha-256", "secret", codePassword)
}
