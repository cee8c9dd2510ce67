package e2e

import (
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// runInstallScript runs what "make install" and "make uninstall" run.
func runInstallScript(t *testing.T, action string, env ...string) (string, error) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "../../package/install.sh", action)
	cmd.Env = slices.Concat(os.Environ(), []string{"BINARY=" + everpage, "DESTDIR="}, env)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// installedFiles lists the files below a directory with their permissions.
func installedFiles(t *testing.T, dir string) map[string]fs.FileMode {
	t.Helper()
	files := map[string]fs.FileMode{}
	err := fs.WalkDir(os.DirFS(dir), ".", func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		info, err := e.Info()
		if err == nil {
			files[path] = info.Mode()
		}
		return err
	})
	noError(t, err)
	return files
}

// relativeLink matches the file name in a Markdown link that is not a URL.
var relativeLink = regexp.MustCompile(`\]\(([\w./-]+)[#)]`)

func TestInstallAndUninstall(t *testing.T) {
	t.Parallel()
	const prefix = "/opt/page server"
	stage := t.TempDir()
	root := stage + prefix
	run := func(action string) {
		t.Helper()
		if out, err := runInstallScript(t, action, "PREFIX="+prefix, "DESTDIR="+stage); err != nil {
			t.Fatalf("%s: %v\n%s", action, err, out)
		}
	}
	const foreign, stale = "share/man/man1/psql.1", "share/man/man1/everpage-removed.1"
	noError(t, os.MkdirAll(filepath.Join(root, "share/man/man1"), 0o755))
	for _, name := range []string{foreign, stale} {
		noError(t, os.WriteFile(filepath.Join(root, name), nil, 0o600))
	}

	run("install")
	files := installedFiles(t, root)
	for name, want := range map[string]fs.FileMode{
		"bin/everpage":                                  0o755,
		"share/man/man1/everpage-clone-create.1":        0o644,
		"share/bash-completion/completions/everpage":    0o644,
		"share/zsh/site-functions/_everpage":            0o644,
		"share/fish/vendor_completions.d/everpage.fish": 0o644,
		"share/doc/everpage/docs/install.md":            0o644,
		"share/doc/everpage/deploy/local-cluster.sh":    0o755,
		"lib/sysusers.d/everpage.conf":                  0o644,
		stale:                                           0,
	} {
		if files[name] != want {
			t.Errorf("%s has mode %v, want %v", name, files[name], want)
		}
	}
	for _, name := range []string{"everpage", "everpage-clones", "everpage-sql", "everpage-prove", "everpage-prove@", "everpage-copy", "everpage-part@"} {
		unit, err := os.ReadFile(filepath.Join(root, "lib/systemd/system", name+".service"))
		if want := "\nExecStart=\"" + prefix + "/bin/everpage\" "; err != nil || !strings.Contains(string(unit), want) {
			t.Errorf("unit %s lacks %q: %v\n%s", name, want, err, unit)
		}
	}
	for name := range files {
		if filepath.Ext(name) != ".md" {
			continue
		}
		page, err := os.ReadFile(filepath.Join(root, name))
		noError(t, err)
		for _, link := range relativeLink.FindAllSubmatch(page, -1) {
			if _, err := os.Stat(filepath.Join(root, filepath.Dir(name), string(link[1]))); err != nil {
				t.Errorf("%s links to %s, which install.sh does not install", name, link[1])
			}
		}
	}
	version := exec.CommandContext(t.Context(), filepath.Join(root, "bin/everpage"), "version")
	version.Dir = "/"
	if out, err := version.CombinedOutput(); err != nil || !strings.HasPrefix(string(out), "everpage ") {
		t.Errorf("the installed program: %v\n%s", err, out)
	}

	run("uninstall")
	if left := installedFiles(t, root); len(left) != 1 || left[foreign] == 0 {
		t.Errorf("uninstall left %v, want only %s", left, foreign)
	}
}

func TestInstallRefusesBadInput(t *testing.T) {
	t.Parallel()
	for setting, want := range map[string]string{
		"PREFIX=":                         "PREFIX is empty",
		"PREFIX=usr":                      "must be an absolute path",
		"BINARY=" + t.TempDir() + "/none": `run "make build" first`,
	} {
		stage := t.TempDir()
		out, err := runInstallScript(t, "install", "DESTDIR="+stage+"/", setting)
		if err == nil || !strings.Contains(out, want) {
			t.Errorf("%s: got %v, %q; want an error with %q", setting, err, out, want)
		}
		if files := installedFiles(t, stage); len(files) > 0 {
			t.Errorf("%s: installed %v", setting, files)
		}
	}
}
