package pgdump

import (
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
)

func TestMissingPgDumpNamesThePackage(t *testing.T) {
	_, err := NewDumper(t.Context(), "", 99, &pgconn.Config{}, "shop")
	if err == nil || !strings.Contains(err.Error(), "postgresql-client-99") || !strings.Contains(err.Error(), " in /usr/lib/postgresql/99/bin") {
		t.Errorf("got %v", err)
	}
}
