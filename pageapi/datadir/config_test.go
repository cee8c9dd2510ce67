package datadir

import (
	"slices"
	"strings"
	"testing"

	"everpage/wal/pg"
)

func configOf(t *testing.T, exists func(string) bool, files ...string) (map[string]string, []string) {
	t.Helper()
	s := newFake(15)
	for i := 0; i < len(files); i += 2 {
		s.cluster.Files = append(s.cluster.Files, ConfigFile{Path: files[i], Mode: 0o644, Content: []byte(files[i+1])})
	}
	o := s.options()
	o.PathExists = exists
	tree := plan(t, s, o)
	got := map[string]string{}
	for _, e := range tree.Entries() {
		if f, err := pg.Classify(e.Path); err == nil && f.Kind == pg.FileConfig {
			got[e.Path] = string(contentOf(t, e))
			if e.Mode != 0o600 {
				t.Errorf("%s has mode %v", e.Path, e.Mode)
			}
		}
	}
	return got, tree.Notes
}

// last reads a file as a server does: the last line of a name wins.
func last(file, name string) string {
	v := "absent"
	for line := range strings.Lines(file) {
		if n, value, ok := pg.ParseSetting(line); ok && n == name {
			v = value
		}
	}
	return v
}

func TestConfigOmitsRecoverySettings(t *testing.T) {
	for _, name := range []string{"recovery_min_apply_delay", "restore_command", "recovery_target", "recovery_target_action", "archive_cleanup_command"} {
		line := name + " = 'x'\n"
		files, notes := configOf(t, nil, mainConf, "include_dir 'conf.d'\n", "conf.d/a.conf", line, autoConf, line)
		if last(files["conf.d/a.conf"]+files[autoConf], name) != "absent" || !containsAll(notes, "conf.d/a.conf: "+name+" is commented out") {
			t.Errorf("%s: files %v, notes %v", name, files, notes)
		}
	}
}

func TestConfigWithoutAny(t *testing.T) {
	files, notes := configOf(t, nil)
	if len(files) != 4 || !containsAll(notes, "postgresql.conf is not", "pg_hba.conf is not", "pg_ident.conf is not", "max_logical_replication_workers is '0'", "max_prepared_transactions is '3'") {
		t.Errorf("files %v, notes %v", files, notes)
	}
	if strings.Contains(files[hbaConf], "trust") || !strings.Contains(files[hbaConf], "local   all             all                                     peer") {
		t.Error(files[hbaConf])
	}
	for name, want := range map[string]string{"archive_mode": "off", "synchronous_standby_names": "", "primary_conninfo": "", "listen_addresses": "localhost",
		"max_connections": "absent", "max_prepared_transactions": "3", "max_worker_processes": "absent", "max_wal_senders": "absent", "max_locks_per_transaction": "absent",
		"wal_level": "absent", "ssl": "absent", "max_logical_replication_workers": "0"} {
		if got := last(files[autoConf], name); got != want {
			t.Errorf("%s is %q, want %q", name, got, want)
		}
	}
}

// TestConfigWithoutPasswords: whoever makes a copy is told which passwords to write again.
func TestConfigWithoutPasswords(t *testing.T) {
	for _, inPlace := range []bool{true, false} {
		s := newFake(15)
		s.cluster.Files = []ConfigFile{
			{Path: mainConf, Content: []byte("archive_mode = on\n#archive_command = 'A_TOKEN=left_out b'\narchive_command = 'PGPASSWORD=left_out a %p'\n")},
			{Path: hbaConf, Content: []byte("host all all ::/0 ldap ldapbindpasswd=left_out\n")},
		}
		o := s.options()
		o.InPlace = inPlace
		notes := strings.Join(plan(t, s, o).Notes, "\n")
		for _, want := range []string{"postgresql.conf: passwords are never copied", "PGPASSWORD=left_out a %p", "pg_hba.conf: passwords are never copied"} {
			if !strings.Contains(notes, want) {
				t.Errorf("in place %v, the notes are\n%s", inPlace, notes)
			}
		}
		if strings.Contains(notes, "A_TOKEN") {
			t.Error("a comment is noted")
		}
	}
}

func TestConfigOfTheSource(t *testing.T) {
	files, notes := configOf(t, func(p string) bool { return p == "/run/there" },
		mainConf, "data_directory = '/var/lib/postgresql/15/main'\nhba_file = '/etc/postgresql/pg_hba.conf'\nHBA_FILE 'own_hba.conf'\nident_file='/etc/x'\n"+
			"shared_buffers = 1GB\narchive_mode = on\nunix_socket_directories = '/run/there, @abstract'\nlog_directory = '/var/log/pg'\n"+
			"include_dir = 'conf.d'\ninclude '/etc/outside.conf'\ninclude_if_exists 'nothing.conf'\nssl = on\nstats_temp_directory = 'pg_stat_tmp'",
		autoConf, "listen_addresses = '*'\nexternal_pid_file = '/run/x.pid'",
		"own_hba.conf", "local all all peer\n",
		"conf.d/b.conf", "unix_socket_directories = '/run/missing'\n", "conf.d/a.conf", "include 'b.conf'\ninclude 'a.conf'\n", "server.crt", "c")
	main := files[mainConf]
	for name, want := range map[string]string{"data_directory": "absent", "hba_file": "own_hba.conf", "ident_file": "absent", "shared_buffers": "1GB",
		"unix_socket_directories": "/run/there, @abstract", "log_directory": "absent", "include_dir": "conf.d", "include": "absent", "include_if_exists": "absent",
		"ssl": "on", "stats_temp_directory": "pg_stat_tmp"} {
		if got := last(main, name); got != want {
			t.Errorf("%s is %q, want %q", name, got, want)
		}
	}
	if last(files["conf.d/b.conf"], "unix_socket_directories") != "absent" {
		t.Error("an included file keeps a missing directory")
	}
	if files[hbaConf] != "" || files[identConf] == "" {
		t.Error("minimal files: a hba_file that stays needs none, the dropped ident_file does")
	}
	if auto := files[autoConf]; last(auto, "listen_addresses") != "localhost" || last(auto, "ssl") != "off" || last(auto, "external_pid_file") != "absent" {
		t.Error(auto)
	}
	if len(notes) != 16 || !slices.ContainsFunc(notes, func(n string) bool { return strings.Contains(n, "/var/lib/postgresql/15/main") }) {
		t.Errorf("%d notes: %s", len(notes), strings.Join(notes, "\n"))
	}
}

// A server of 19 with ssl_sni doesn't start if a certificate of pg_hosts.conf is not there.
func TestHosts(t *testing.T) {
	const conf = "a.org server.crt server.key\n\"b.org\", c.org, d.org /there.crt /there.key \"\" \"echo x\" on\n# comment\n"
	const away = "e.org, f.org /away.crt server.key\ng.org server.crt server.key /away/ca.crt\nh.org away.crt server.key\n"
	r := confReader{files: map[string]*ConfigFile{hostsConf: {Content: []byte(conf + away)}, "server.crt": {}, "server.key": {}},
		exists: func(p string) bool { return strings.HasPrefix(p, "/there") }, read: map[string]bool{}}
	r.access(hostsConf, 19, true)
	if got, want := string(r.files[hostsConf].Content), conf+"# left out of this copy: "+strings.ReplaceAll(strings.TrimSpace(away), "\n", "\n# left out of this copy: ")+"\n"; got != want {
		t.Errorf("%s\nwant\n%s", got, want)
	}
	if len(r.notes) != 3 {
		t.Error(r.notes)
	}
}

func TestTLS(t *testing.T) {
	for conf, want := range map[string]string{
		"ssl = on":                                     "absent",
		"ssl = off":                                    "absent",
		"ssl = of\nssl_cert_file = '/missing'":         "absent",
		"ssl = yes\nssl_cert_file = '/missing'":        "off",
		"ssl = yes\nssl_cert_file = '/there'":          "absent",
		"ssl = 1\nssl_ca_file = 'ca.crt'":              "off",
		"ssl = true\nssl_ca_file = ''":                 "absent",
		"ssl = true\nssl_key_file = 'tls/server2.key'": "off",
	} {
		files, _ := configOf(t, func(p string) bool { return p == "/there" }, mainConf, conf, "server.crt", "", "server.key", "")
		if got := last(files[autoConf], "ssl"); got != want {
			t.Errorf("%q: ssl is overridden by %q, want %q", conf, got, want)
		}
	}
}

func TestParseTablespaceMapping(t *testing.T) {
	for s, want := range map[string]string{"/a=/b": "/a /b", `/a\=b/=/c`: "/a=b /c", "/a/../x=/b/": "/x /b"} {
		from, to, err := ParseTablespaceMapping(s)
		if err != nil || from+" "+to != want {
			t.Errorf("%q: %s %s %v", s, from, to, err)
		}
	}
	for _, s := range []string{"", "/a", "a=/b", "/a=b", "/a=/b=/c", "=/a"} {
		if _, _, err := ParseTablespaceMapping(s); err == nil {
			t.Errorf("%q is taken", s)
		}
	}
}

func TestAccessTokens(t *testing.T) {
	for line, want := range map[string]string{
		"host all,\"all\" @users 0.0.0.0/0 md5 # @none\n": `host all all* @users 0.0.0.0/0 md5`, "": "", "# x": "", "include \"a b.conf\"\n": "include a b.conf*",
		"\"@no\" \"a\"\"b\" c\"d e\"": `@no* a"b* cd e`, "a \\\n b \\\r\n c": "a b c", "x #\\\n@y": "x", "\"open": "open*", "\"\"": "*",
	} {
		var got []string
		for _, record := range pg.SplitHBA(line) {
			if record.Text != line {
				t.Errorf("%q is split at %q", line, record.Text)
			}
			for _, token := range slices.Concat(record.Fields...) {
				if token.Quoted {
					token.Text += "*"
				}
				got = append(got, token.Text)
			}
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%q is read as %q, want %q", line, got, want)
		}
	}
}

func TestAccessOfTheSource(t *testing.T) {
	const hba = "local all @users,a peer\nhost all @/there/users 0/0 md5\nhost all \\\n  @/gone 0/0 md5\ninclude sub/more.conf\ninclude ../x.conf\ninclude_dir sub\ninclude_dir none\n" +
		"include_if_exists none.conf\ninclude /there/x.conf\nlocal include all trust\n"
	files, notes := configOf(t, func(p string) bool { return strings.HasPrefix(p, "/there") }, mainConf, "port = 1\n", autoConf, "", hbaConf, hba, identConf, "m @s p\n",
		"sub/more.conf", "local @users all peer\n")
	kept := func(file string) (lines []string) {
		for line := range strings.Lines(files[file]) {
			if !strings.HasPrefix(line, "#") {
				lines = append(lines, strings.TrimSpace(line))
			}
		}
		return lines
	}
	// The fake is of 15, which knows no includes there: they are rules like any other.
	if got, want := strings.Join(kept(hbaConf), "|"), "host all @/there/users 0/0 md5|include sub/more.conf|include ../x.conf|include_dir sub|include_dir none|"+
		"include_if_exists none.conf|include /there/x.conf|local include all trust"; got != want {
		t.Errorf("15: %q, want %q", got, want)
	}
	if strings.Count(strings.Join(notes, "\n"), "is commented out") != 3 || len(kept(identConf)) != 0 {
		t.Errorf("15: %q, %q", notes, kept(identConf))
	}
	r := confReader{files: map[string]*ConfigFile{hbaConf: {Content: []byte(hba)}, "sub/more.conf": {Content: []byte("local @users all peer\nlocal all all peer\n")}},
		exists: func(p string) bool { return strings.HasPrefix(p, "/there") }, read: map[string]bool{}}
	r.access(hbaConf, 16, false)
	files = map[string]string{hbaConf: string(r.files[hbaConf].Content), "sub/more.conf": string(r.files["sub/more.conf"].Content)}
	if got, want := strings.Join(kept(hbaConf), "|"), "host all @/there/users 0/0 md5|include sub/more.conf|include_dir sub|include_if_exists none.conf|include /there/x.conf|"+
		"local include all trust"; got != want {
		t.Errorf("16: %q, want %q", got, want)
	}
	if got := strings.Join(kept("sub/more.conf"), "|"); got != "local all all peer" || len(r.notes) != 5 {
		t.Errorf("16: %q, %q", got, r.notes)
	}
}

// What the WAL tells may be younger than the files. Servers refuse some of it together, each major in its own way.
func TestSettingsFitTogether(t *testing.T) {
	for _, c := range []struct {
		major       pg.Major
		connections int32
		level       int32
		conf        string
		inPlace     bool
		want        string
	}{
		{15, 40, pg.WALLevelReplica, "superuser_reserved_connections = 50", false, "superuser_reserved_connections=3"},
		{15, 51, pg.WALLevelReplica, "superuser_reserved_connections = 50", false, ""},
		{15, 2, pg.WALLevelReplica, "", false, "superuser_reserved_connections=1"},
		{15, 10, pg.WALLevelReplica, "reserved_connections = 9", false, ""},
		{16, 10, pg.WALLevelReplica, "reserved_connections = 9", false, "reserved_connections=0"},
		{16, 10, pg.WALLevelReplica, "reserved_connections = 9\nsuperuser_reserved_connections = '0x10'", false, "reserved_connections=0 superuser_reserved_connections=3"},
		{19, 100, pg.WALLevelMinimal, "summarize_wal = on\narchive_mode = always", false, "summarize_wal=off"},
		{16, 100, pg.WALLevelMinimal, "summarize_wal = on\narchive_mode = always", true, "archive_mode=off"},
	} {
		r := newConfReader([]ConfigFile{{Path: mainConf, Content: []byte(c.conf)}})
		r.rewrite(mainConf)
		var got []string
		for _, f := range r.fit(&pg.ControlFile{Major: c.major, MaxConnections: c.connections, WALLevel: c.level}, c.inPlace) {
			got = append(got, f.Name+"="+f.Value)
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%d with %d connections and %q: %v, want %s", c.major, c.connections, c.conf, got, c.want)
		}
	}
}

func containsAll(notes []string, texts ...string) bool {
	return !slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(strings.Join(notes, "\n"), text) })
}

// Absolute paths into the source's data directory lead to the copy's own files, also where that directory is not known.
func TestAbsolutePathsIntoTheDataDirectory(t *testing.T) {
	for _, report := range []pg.Report{{}, {DataDirectory: "/pg/data"}} {
		files, _ := configOf(t, nil, pg.ReportFile, string(report.Format()),
			mainConf, "include_dir '/pg/data/conf.d'\nhba_file = '/pg/data/access/hba.conf'\nlog_directory = '../log'\n",
			"conf.d/a.conf", "include '/pg/data/more.conf'\n", "more.conf", "work_mem = 33MB\n", "access/hba.conf", "local all all reject\n", hbaConf, "local all all trust\n")
		got := []string{last(files[mainConf], "include_dir"), last(files["conf.d/a.conf"], "include"), last(files[mainConf], "log_directory"), files[hbaConf], files[pg.ReportFile]}
		if want := []string{"conf.d", "../more.conf", "absent", "local all all reject\n", ""}; !slices.Equal(got, want) {
			t.Errorf("data directory %q: %q, want %q", report.DataDirectory, got, want)
		}
	}
}

func TestSettingsInTheServersOrder(t *testing.T) {
	report := pg.Report{DataDirectory: "/data", Settings: []pg.ReportedSetting{
		{Name: "b", Value: "outside", Origin: "/etc/b.conf"}, {Name: "c", Value: "argument", Origin: pg.FromCommandLine}}}
	got := Settings([]ConfigFile{{Path: pg.ReportFile, Content: report.Format()}, {Path: "twice.conf", Content: []byte("a = twice")},
		{Path: mainConf, Content: []byte("include 'twice.conf'\na = main\nb = main\ninclude 'twice.conf'")}, {Path: autoConf, Content: []byte("c = auto")}})
	if got["a"] != "twice" || got["b"] != "outside" || got["c"] != "argument" {
		t.Error(got)
	}
}

// A file that the source has not loaded counts only as far as the source reports the same.
func TestUnloadedFiles(t *testing.T) {
	report := pg.Report{DataDirectory: "/data", Unloaded: []string{mainConf, autoConf}, Settings: []pg.ReportedSetting{
		{Name: "a", Value: "loaded", Origin: "/data/" + mainConf}, {Name: "b", Value: "loaded", Origin: "/data/" + autoConf}}}
	files, _ := configOf(t, nil, pg.ReportFile, string(report.Format()), mainConf, "a = edited\nc = edited\n", autoConf, "a = reset\n")
	got := []string{last(files[mainConf], "a"), last(files[mainConf], "c"), last(files[autoConf], "a"), last(files[autoConf], "b")}
	if want := []string{"loaded", "absent", "absent", "loaded"}; !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
}

// A locale that the machine lacks would keep the server from starting. Only an independent copy does without it.
func TestSettingWithoutItsLocale(t *testing.T) {
	for inPlace, want := range map[bool]string{false: "C", true: "it_IT"} {
		s := newFake(15)
		s.cluster.Files = []ConfigFile{{Path: mainConf, Content: []byte("lc_monetary = it_IT\n")}}
		o := s.options()
		o.InPlace, o.LocaleExists = inPlace, func(string) bool { return false }
		tree := plan(t, s, o)
		var files []ConfigFile
		for _, e := range tree.Entries() {
			if e.Path == mainConf || e.Path == autoConf {
				files = append(files, ConfigFile{Path: e.Path, Content: contentOf(t, e)})
			}
		}
		if got := Settings(files)["lc_monetary"]; got != want || !containsAll(tree.Notes, "lc_monetary is '"+want, "it_IT") {
			t.Errorf("in place %v: %q, want %q; notes: %q", inPlace, got, want, tree.Notes)
		}
	}
}
