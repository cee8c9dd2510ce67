package stream

import (
	"strings"
	"testing"
)

func TestRelocate(t *testing.T) {
	isReplaced := func(address string) bool { return address == "db1:5432" }
	for conninfo, want := range map[string]string{
		"postgresql://role:se%27cret@db1/shop?sslmode=require":       "db2:5433",
		`host=db1,db3 user=role password='se\'cret' sslmode=require`: "db2:5433 db3:5432",
		`host=db1,db2 port=5432,5433 user=role password='se\'cret'`:  "db1:5432 db2:5433",
		`host=db1 hostaddr=10.0.0.1 user=role password='se\'cret'`:   "db2:5433",
	} {
		relocated, where, err := Relocate(conninfo, "db2:5433", isReplaced)
		if err != nil {
			t.Fatal(err)
		}
		cfg, err := parseConninfo(relocated, Replication, "everpage")
		if err != nil {
			t.Fatal(err)
		}
		got := strings.Join(addresses(cfg), " ")
		if got != want || cfg.User != "role" || cfg.Password != "se'cret" || strings.Contains(where, "cret") {
			t.Errorf("%s: got %s, described as %s", conninfo, relocated, where)
		}
	}
}

func TestParseAddress(t *testing.T) {
	for text, want := range map[string]string{
		"db2.example:05432": "db2.example:5432", "[::1]:1": "[::1]:1",
		"db2": "", ":5432": "", "db2:0": "", "db2:65536": "", "0.0.0.0:5432": "", "a,b:5432": "", "/tmp:5432": "", "a user=b:5432": "",
	} {
		if got, err := ParseAddress(text); got != want || (err == nil) != (want != "") {
			t.Errorf("%q: got %q and error %v", text, got, err)
		}
	}
}
