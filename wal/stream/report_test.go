package stream

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"everpage/deploy/test/pgtest"
)

// No extension of PostgreSQL itself hides a setting, so data_directory stands in for one.
func TestSuperuserOnlySettingsAreFoundWithoutAnError(t *testing.T) {
	s := pgtest.New(t, pgtest.Config{})
	s.MustSQL(t, "postgres", "CREATE USER r")
	c, err := Connect(t.Context(), fmt.Sprintf("host=127.0.0.1 port=%d user=r dbname=postgres", s.Port()), SQL, "")
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	r := fileReader{c: c}
	if r.may, err = askFilePrivileges(t.Context(), c); err != nil {
		t.Fatal(err)
	}
	visible, err := r.withoutSuperuserOnly(t.Context(), []string{"app.it's$$", "data_directory", "work_mem"})
	if err != nil || !slices.Equal(visible, []string{"app.it's$$", "work_mem"}) {
		t.Errorf("got %q, %v", visible, err)
	}
	log, err := os.ReadFile(s.LogFile())
	if err != nil || strings.Contains(string(log), "ERROR") {
		t.Errorf("%v\n%s", err, log)
	}
}
