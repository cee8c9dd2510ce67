package keptfiles

import (
	"os"
	"path/filepath"
	"testing"
)

func TestWhichRulesMayAdmitStandbys(t *testing.T) {
	const clients = "local all all peer\nhostssl all all all scram-sha-256\n"
	for name, c := range map[string]struct {
		files map[string]string
		want  bool
	}{
		"only clients":         {map[string]string{"pg_hba.conf": clients + "# host replication all all trust\n"}, false},
		"a role of that name":  {map[string]string{"pg_hba.conf": "host all replication all trust\n"}, false},
		"a quoted database":    {map[string]string{"pg_hba.conf": `host "replication" all all trust`}, false},
		"no file yet":          {map[string]string{}, false},
		"a standby":            {map[string]string{"pg_hba.conf": clients + "host replication all all trust"}, true},
		"in a list":            {map[string]string{"pg_hba.conf": "local all,replication all peer\n"}, true},
		"in a file of names":   {map[string]string{"pg_hba.conf": "local @names all peer\n", "names": "replication\n"}, true},
		"included":             {map[string]string{"pg_hba.conf": "include more\n", "more": "local replication all peer\n"}, true},
		"included clients":     {map[string]string{"pg_hba.conf": "include more\n", "more": clients}, false},
		"included from beyond": {map[string]string{"pg_hba.conf": "include_if_exists /etc/more\n"}, true},
		"a directory beyond":   {map[string]string{"pg_hba.conf": "include_dir ../more\n"}, true},
		"another file":         {map[string]string{"postgresql.conf": "hba_file = '/data/own'\n", "own": "local replication all peer\n"}, true},
		"a file beyond":        {map[string]string{"postgresql.conf": "hba_file = '/etc/own'\n", "pg_hba.conf": clients}, true},
	} {
		dir := t.TempDir()
		for file, content := range c.files {
			if err := os.WriteFile(filepath.Join(dir, file), []byte(content), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		root, err := os.OpenRoot(dir)
		if err != nil {
			t.Fatal(err)
		}
		if got := MayAdmitStandbys(FS(root), "/data"); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
		root.Close()
	}
}
