package rescue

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

func TestUnreadableArchivesAreRefused(t *testing.T) {
	for archive, want := range map[string]string{
		"":                              "not an archive",
		"PGDMP\x01\x63\x00\x04\x08\x01": "version 1.99",
		"PGDMP\x01\x0e\x00\x04\x08\x01": "incomplete",
	} {
		if _, err := parseArchive([]byte(archive)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", archive, err, want)
		}
	}
}
