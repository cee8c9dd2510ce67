package clone

import (
	"context"
	"debug/elf"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/prometheus/procfs"

	"everpage/cmd/compute/clone/internal/sandbox"
)

// systemPaths are what every server may read. Whole directories such as /usr, /opt and /etc are not among them: data
// directories, keys and passwords are kept there, too.
var systemPaths = []string{
	"/bin", "/sbin", "/lib", "/lib32", "/lib64", "/usr/bin", "/usr/sbin", "/usr/lib", "/usr/lib32", "/usr/lib64", "/usr/libexec", "/usr/share",
	"/usr/local/bin", "/usr/local/lib", "/usr/local/lib64", "/usr/local/share", "/nix/store", "/gnu/store",
	"/etc/ld.so.cache", "/etc/alternatives", "/etc/os-release", "/etc/perl", "/etc/R", "/etc/tcltk", "/etc/fonts",
	"/etc/passwd", "/etc/group", "/etc/nsswitch.conf", "/etc/hosts", "/etc/host.conf", "/etc/resolv.conf", "/etc/gai.conf", "/etc/services", "/etc/protocols",
	"/etc/localtime", "/etc/timezone", "/etc/locale.alias", "/var/cache/postgresql/dicts",
	"/etc/ssl/certs", "/etc/ssl/openssl.cnf", "/etc/pki/tls/certs", "/etc/pki/tls/openssl.cnf", "/etc/pki/ca-trust", "/etc/crypto-policies",
	"/etc/krb5.conf", "/etc/krb5.conf.d", "/etc/odbcinst.ini",
	"/sys/devices/system/cpu", "/sys/devices/system/node",
}

// systemPatterns are more of them.
var systemPatterns = []string{"/etc/python3*", "/etc/java*"}

// softwarePaths lists the programs, libraries and data files that a clone's server runs on. Some may not exist.
func softwarePaths(ctx context.Context, c *Clone, env []string) []string {
	paths := slices.Clone(systemPaths)
	for _, pattern := range systemPatterns {
		found, _ := filepath.Glob(pattern)
		paths = append(paths, found...)
	}
	paths = append(paths, installation(ctx, c, env)...)
	for _, dir := range loaderDirs() {
		paths = append(paths, dir, filepath.Join(dir, "..", "share")) // PROJ and GDAL keep their data there
	}
	for _, e := range env {
		if name, value, _ := strings.Cut(e, "="); name == "LD_LIBRARY_PATH" || name == "LOCPATH" {
			paths = append(paths, filepath.SplitList(value)...)
		}
	}
	slices.Sort(paths)
	return slices.DeleteFunc(slices.Compact(paths), func(p string) bool { return !filepath.IsAbs(p) || filepath.Clean(p) == "/" })
}

// installation lists PostgreSQL's directories, and what the links and libraries in them refer to. Their parent is left
// out, as it often holds the primary's data.
func installation(ctx context.Context, c *Clone, env []string) []string {
	postgres := filepath.Join(c.Bin, "postgres")
	paths := []string{c.Bin, postgres}
	if real, err := filepath.EvalSymlinks(postgres); err == nil {
		postgres = real
	}
	bin := filepath.Dir(postgres)
	dirs := []string{bin}
	for _, name := range []string{"lib", "lib64", "share"} {
		paths = append(paths, filepath.Join(bin, "..", name))
	}
	if lib, err := libraryDir(bin); err == nil {
		dirs = append(dirs, lib)
	}
	for _, dir := range configuredDirs(ctx, bin, c.Account, env) {
		dirs = append(dirs, dir, filepath.Join(dir, "extension"), filepath.Join(dir, "tsearch_data"))
	}
	paths = append(paths, runPaths(postgres)...)
	slices.Sort(dirs)
	for _, dir := range slices.Compact(dirs) {
		paths = append(paths, dir)
		entries, _ := os.ReadDir(dir)
		for _, e := range entries {
			switch path := filepath.Join(dir, e.Name()); {
			case e.Type() == fs.ModeSymlink:
				if target, err := os.Readlink(path); err == nil && strings.Contains(target, "/") {
					paths = append(paths, path)
				}
			case filepath.Ext(path) == ".so":
				paths = append(paths, runPaths(path)...)
			}
		}
	}
	return paths
}

// configuredDirs asks pg_config, if there is one, where the server's modules and shared files are.
func configuredDirs(ctx context.Context, bin string, a Account, env []string) []string {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	cmd := exec.CommandContext(ctx, filepath.Join(bin, "pg_config"), "--pkglibdir", "--sharedir")
	cmd.Dir, cmd.Env = "/", env
	if os.Geteuid() == 0 { // the account may own the program
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uint32(a.UID), Gid: uint32(a.GID)}}
	}
	out, err := cmd.Output()
	if err != nil {
		return nil
	}
	return strings.FieldsFunc(string(out), func(r rune) bool { return r == '\n' })
}

// runPaths are the directories in which a program or library has the dynamic loader search.
func runPaths(path string) (dirs []string) {
	f, err := elf.Open(path)
	if err != nil {
		return nil
	}
	defer f.Close()
	origin := strings.NewReplacer("$ORIGIN", filepath.Dir(path), "${ORIGIN}", filepath.Dir(path))
	for _, tag := range []elf.DynTag{elf.DT_RUNPATH, elf.DT_RPATH} {
		lists, _ := f.DynString(tag)
		for _, list := range lists {
			dirs = append(dirs, filepath.SplitList(origin.Replace(list))...)
		}
	}
	return dirs
}

// loaderDirs are the directories that ldconfig(8) is told about.
func loaderDirs() (dirs []string) {
	files, _ := filepath.Glob("/etc/ld.so.conf.d/*.conf")
	for _, file := range append(files, "/etc/ld.so.conf") {
		b, _ := os.ReadFile(file)
		for line := range strings.Lines(string(b)) {
			if dir, _, _ := strings.Cut(line, "#"); strings.HasPrefix(dir, "/") {
				dirs = append(dirs, strings.TrimSpace(dir))
			}
		}
	}
	return dirs
}

// serversWithin finds the data directories and sockets of running servers that somebody has put among the software.
func serversWithin(software []string) (found []string) {
	var dirs []string
	for _, path := range software {
		if real, err := filepath.EvalSymlinks(path); err == nil {
			dirs = append(dirs, real)
		}
	}
	visible := func(path string) bool {
		return slices.ContainsFunc(dirs, func(dir string) bool { return sandbox.Within(path, dir) })
	}
	processes, _ := procfs.AllProcs() // then none is visible
	for _, p := range processes {
		dir, err := p.Cwd()
		if err != nil || slices.Contains(found, dir) || !visible(dir) || filepath.Base(dir) == mountDir {
			continue
		}
		if _, err := os.Lstat(filepath.Join(dir, "postmaster.pid")); err == nil {
			found = append(found, dir)
		}
	}
	table, _ := os.ReadFile("/proc/net/unix")
	return append(found, slices.DeleteFunc(socketPaths(string(table)), func(path string) bool { return !visible(path) })...)
}

// socketPaths are the sockets in the file system that a table like /proc/net/unix lists. Paths may have blanks.
func socketPaths(table string) (paths []string) {
	for line := range strings.Lines(table) {
		if before, path, ok := strings.Cut(strings.TrimSuffix(line, "\n"), " /"); ok && !strings.Contains(before, "@") {
			paths = append(paths, "/"+path)
		}
	}
	slices.Sort(paths)
	return slices.Compact(paths)
}

// MissingLibraries returns those entries of shared_preload_libraries that the server in a directory lacks.
func MissingLibraries(list, bin string) (missing []string, _ error) {
	for _, name := range listElement.FindAllString(list, -1) {
		name = strings.Trim(strings.TrimSpace(name), `"`)
		if name == "" {
			continue
		}
		path := strings.TrimSuffix(name, ".so") + ".so"
		if !filepath.IsAbs(path) {
			dir, err := libraryDir(bin)
			if err != nil {
				return nil, err
			}
			path = filepath.Join(dir, strings.TrimPrefix(path, "$libdir/"))
		}
		if _, err := os.Stat(path); err != nil {
			missing = append(missing, name)
		}
	}
	return missing, nil
}

// listElement matches an element of a setting that is a list. Quotes protect its commas.
var listElement = regexp.MustCompile(`\s*"[^"]*"|[^,]+`)
