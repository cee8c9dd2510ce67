package clone

import (
	"errors"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"testing"
)

// A clone of an earlier release keeps the tablespaces that it has created outside of its directory.
func TestNeedsOfTablespaces(t *testing.T) {
	h, c := Home(t.TempDir()), &Clone{Name: "a"}
	dir := filepath.Join(h.data("a"), "pg_tblspc")
	must(t, errors.Join(os.MkdirAll(filepath.Join(dir, "16384"), 0o700), os.Symlink("/srv/fast", filepath.Join(dir, "16385"))))
	if got, err := c.needs(h); err != nil || !reflect.DeepEqual(got, Allowed{Write: []string{"/srv/fast"}}) {
		t.Errorf("%+v, error: %v", got, err)
	}
}

func TestStandbyNeeds(t *testing.T) {
	got := standbyNeeds(`'/opt/it'\''s here/everpage' wal fetch --server a:1 --tls-cert '/k/a\b.pem' %f "%p"`, "", "/home/p")
	if want := []string{"/opt/it's here/everpage", `/k/a\b.pem`}; !reflect.DeepEqual(got, Allowed{Read: want}) {
		t.Errorf("%q, want %q", got, want)
	}
	for conninfo, want := range map[string]Allowed{
		"host=db password=/secret":                          {},
		"hostaddr=10.0.0.1":                                 {},
		`host = /run/pg port= 5433 passfile ='/a b/it\'s'`:  {Read: []string{"/a b/it's"}, Sockets: []string{"/run/pg/.s.PGSQL.5433"}},
		"password='' host=db,/s port=1,2 sslkey=/k":         {Read: []string{"/k"}, Sockets: []string{"/s/.s.PGSQL.2"}},
		"postgresql://u:p@%2Fs:7,db/d?sslrootcert=/my%20ca": {Read: []string{"/my ca"}, Sockets: []string{"/s/.s.PGSQL.7"}},
		"postgres:///d?host=/s":                             {Sockets: []string{"/s/.s.PGSQL.5432"}},
		"postgresql://[::1]:5432/d?application_name=a@/b":   {},
		"user=replicator":                                   {Sockets: []string{"/var/run/postgresql/.s.PGSQL.5432", "/run/postgresql/.s.PGSQL.5432", "/tmp/.s.PGSQL.5432"}},
	} {
		if got := standbyNeeds("", conninfo, ""); !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %q, want %q", conninfo, got, want)
		}
	}
}

// A path that would show a clone the others is refused.
func TestAllowedPaths(t *testing.T) {
	dir := t.TempDir()
	h := Home(filepath.Join(dir, "clones"))
	must(t, errors.Join(os.MkdirAll(h.dir("a"), 0o700), os.Symlink(string(h), filepath.Join(dir, "link"))))
	for path, text := range map[string]string{"/": "overlaps", dir: "overlaps", h.dir("a"): "overlaps", dir + "/link": "overlaps", dir + "/none": "no such file", "": "requires a path"} {
		_, err := Allowed{Write: []string{path}}.checked(h)
		says(t, err, "--allow-write", text)
	}
}

// A running server is found even if it lies in a directory of libraries.
func TestServersWithinSoftware(t *testing.T) {
	lib, err := filepath.EvalSymlinks(t.TempDir())
	data, socket := filepath.Join(lib, "data"), filepath.Join(lib, "s")
	must(t, errors.Join(err, os.Mkdir(data, 0o700), os.WriteFile(filepath.Join(data, "postmaster.pid"), nil, 0o600)))
	t.Chdir(data)
	l, err := net.Listen("unix", socket)
	must(t, err)
	defer l.Close()
	if got := serversWithin([]string{lib}); !slices.Equal(got, []string{data, socket}) {
		t.Errorf("%q", got)
	}
}

// Only the clone that grows while the space is low is stopped.
func TestGrowth(t *testing.T) {
	const mb = 1 << 20
	for name, c := range map[string]struct {
		steps [][2]int64 // free space and the clone's size
		stop  bool       // at the last one
	}{
		"enough space":       {[][2]int64{{9000, 0}, {300, 8700}}, false},
		"the writer":         {[][2]int64{{250, 500}, {218, 532}, {202, 548}}, true},
		"its neighbour":      {[][2]int64{{250, 500}, {202, 500}, {170, 532}}, false},
		"another program":    {[][2]int64{{250, 500}, {0, 501}}, false},
		"space came back":    {[][2]int64{{250, 500}, {218, 532}, {900, 532}, {250, 1182}, {218, 1214}}, false},
		"little space":       {[][2]int64{{40, 500}, {24, 516}}, true},
		"shrank and regrows": {[][2]int64{{100, 500}, {200, 400}, {190, 410}, {140, 460}}, true},
	} {
		var size int64
		g := growth{size: func() int64 { return size }}
		for i, step := range c.steps {
			size = step[1] * mb
			if _, stop := g.excessive(step[0] * mb); stop != (c.stop && i == len(c.steps)-1) {
				t.Errorf("%s: stop is %t at step %d", name, stop, i)
			}
		}
	}
}

// TestMain lets the test's own program stand in for a supervisor of an earlier release.
func TestMain(m *testing.M) {
	if len(os.Args) == 3 && os.Args[1] == "outdated-supervisor" {
		if l, err := net.Listen("unix", os.Args[2]); err == nil {
			os.Stdout.Close()
			_ = http.Serve(l, http.NotFoundHandler())
		}
		return
	}
	m.Run()
}

func TestOutdatedSupervisorIsEnded(t *testing.T) {
	h := Home(t.TempDir())
	old := exec.CommandContext(t.Context(), os.Args[0], "outdated-supervisor", h.control())
	out, err := old.StdoutPipe()
	must(t, errors.Join(err, old.Start()))
	_, _ = out.Read(make([]byte, 1)) // until it listens
	must(t, NewClient(h, "/nonexistent").replaceOutdated(t.Context()))
	says(t, old.Wait(), "terminated")
}
