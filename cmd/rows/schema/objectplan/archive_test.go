package objectplan

import (
	"strings"
	"testing"
)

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
