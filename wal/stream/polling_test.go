package stream_test

import (
	"fmt"
	"strings"
	"testing"

	"everpage/deploy/test/pgtest"
	"everpage/wal/stream"
)

func TestCheckPolling_Slow(t *testing.T) {
	t.Parallel()
	s := pgtest.New(t, pgtest.Config{Settings: map[string]string{"max_connections": "20"}, HBA: []string{"host all r 127.0.0.1/32 trust"}})
	s.MustSQL(t, "postgres", "create role r login replication")
	connect := func() *stream.Conn {
		conninfo := fmt.Sprintf("host=127.0.0.1 port=%d user=r dbname=postgres", s.Port())
		c, err := stream.Connector{}.ConnectOne(t.Context(), conninfo, stream.SQL, "test", stream.ServerIdentity{})
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	check := func(situation, want string) {
		c := connect()
		defer c.Close()
		if err := c.CheckPolling(t.Context()); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %s", situation, err, want)
		}
	}
	for statement, want := range map[string]string{
		"alter role r connection limit 15":                "<nil>",
		"alter role r connection limit 6":                 "connection limits",
		"alter database postgres connection limit 6":      "connection limits",
		"alter role r set log_statement = 'mod'":          "<nil>",
		"alter role r set log_statement = 'all'":          "logs each statement",
		"alter role r set log_duration = on":              "logs each statement",
		"alter role r set log_min_duration_statement = 0": "logs each statement",
	} {
		s.MustSQL(t, "postgres", statement)
		check(statement, want)
		s.MustSQL(t, "postgres", "alter role r connection limit -1", "alter role r reset all", "alter database postgres connection limit -1")
	}
	for range 10 {
		t.Cleanup(connect().Close)
	}
	check("few of max_connections are left", "connection limits")
}
