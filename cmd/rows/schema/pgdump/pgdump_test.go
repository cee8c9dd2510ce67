package pgdump

import (
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
)

func TestMissingPgDumpNamesThePackage(t *testing.T) {
	_, err := NewDumper(t.Context(), t.TempDir(), 99, &pgconn.Config{}, "shop")
	if err == nil || !strings.Contains(err.Error(), "postgresql-client-99") {
		t.Errorf("got %v", err)
	}
}
