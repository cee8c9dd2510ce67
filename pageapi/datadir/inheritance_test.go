package datadir

import (
	"strings"
	"testing"

	"everpage/wal/pg"
)

func TestInheritedConfiguration(t *testing.T) {
	for _, c := range []struct {
		name       string
		configFile string // as captured
		line       string // in the directory's postgresql.conf
		external   []string
		want       string // the files that are inherited
	}{
		{"all in the directory", "/data/postgresql.conf", "", nil, "postgresql.conf pg_hba.conf postgresql.auto.conf"},
		{"Debian", "/etc/postgresql.conf", "", nil, "postgresql.auto.conf"},
		{"by the command line", "", "", []string{mainConf}, "postgresql.auto.conf"},
		{"hba_file elsewhere", "", "hba_file = '/etc/hba.conf'\n", nil, "postgresql.conf postgresql.auto.conf"},
		{"a link", "", "", []string{hbaConf}, "postgresql.conf postgresql.auto.conf"},
	} {
		report := pg.Report{DataDirectory: "/data", ConfigFile: c.configFile}
		captured := []ConfigFile{{Path: pg.ReportFile, Content: report.Format()}}
		in := Inheritance{External: c.external}
		for _, p := range []string{mainConf, hbaConf, autoConf} {
			captured = append(captured, ConfigFile{Path: p, Content: []byte("# captured\n")})
			in.Configuration = append(in.Configuration, ConfigFile{Path: p, Content: []byte("# inherited\n")})
		}
		in.Configuration[0].Content = append(in.Configuration[0].Content, c.line...)

		files, whole := in.configure(captured)
		var inherited []string
		for _, f := range files {
			if strings.HasPrefix(string(f.Content), "# inherited") {
				inherited = append(inherited, f.Path)
			}
		}
		if got := strings.Join(inherited, " "); got != c.want || len(files) != len(captured) || whole != (len(inherited) == 3) {
			t.Errorf("%s: %d files, of which these are inherited: %s; whole: %v", c.name, len(files), got, whole)
		}
	}
}

// The role may not read the files, so the capture has all settings in postgresql.auto.conf.
func TestSettingsOfAnOutsideIncludeAreKept(t *testing.T) {
	captured := []ConfigFile{{Path: autoConf, Content: []byte(pg.ReportedSection + "lock_timeout = 44s\nwork_mem = 1MB\n")}}
	for line, want := range map[string]string{"include 'extra.settings'\n": "", "include '/etc/extra.conf'\n": "44s"} {
		in := Inheritance{Configuration: []ConfigFile{
			{Path: mainConf, Content: []byte("work_mem = 2MB\n" + line)}, {Path: autoConf}, {Path: "extra.settings"},
		}}
		files, whole := in.configure(captured)
		if got := Settings(files); got["lock_timeout"] != want || got["work_mem"] != "2MB" || whole != (want == "") {
			t.Errorf("%q: got %v; whole: %v", line, got, whole)
		}
	}
}
