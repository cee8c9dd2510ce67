package clone

import (
	"slices"
	"testing"
)

func TestReplicationRules(t *testing.T) {
	const hba = `local replication all peer
host all all 0.0.0.0/0 trust
host "replication" all 0.0.0.0/0 trust
host replication bad 0.0.0.0/0 reject
host all,replication a,"b c" 10.0.0.0 255.0.0.0 trust
hostssl replication +d .example.org scram-sha-256
hostssl replication all ::/0 scram-sha-256 clientcert=verify-full
host replication all samenet ldap ldapserver=x
host replication @banned all reject
host replication all all md5
`
	want := []string{"host replication bad 0.0.0.0/0 reject", `host replication a,"b c" 10.0.0.0 255.0.0.0 md5`, "hostssl replication +d .example.org scram-sha-256",
		"hostssl replication all ::/0 reject", "host replication all samenet reject"}
	if got := replicationRules(sourceFiles{{Path: "pg_hba.conf", Content: []byte(hba)}}, 15); !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
}
