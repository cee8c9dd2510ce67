package clone

import (
	"cmp"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"unicode"

	"everpage/pageapi/datadir"
)

// needs finds what a clone's data directory refers to outside of itself. The result is recorded before the server first
// runs in a sandbox and never computed again, because the server can change these files.
func (c *Clone) needs(h Home) (a Allowed, err error) {
	data, err := os.OpenRoot(h.data(c.Name))
	if err != nil {
		return a, err
	}
	defer data.Close()
	tablespaces, _ := fs.ReadDir(data.FS(), "pg_tblspc") // links exist only if an earlier release let the clone create them
	for _, e := range tablespaces {
		if target, err := data.Readlink("pg_tblspc/" + e.Name()); err == nil && filepath.IsAbs(target) {
			a.Write = append(a.Write, target)
		}
	}
	if c.Kind() != KindStandby {
		return a, nil
	}
	var files []datadir.ConfigFile
	for _, name := range []string{"postgresql.conf", "postgresql.auto.conf"} {
		content, err := data.ReadFile(name)
		if err != nil {
			return a, err
		}
		files = append(files, datadir.ConfigFile{Path: name, Content: content})
	}
	settings := datadir.Settings(files)
	return *a.with(standbyNeeds(settings["restore_command"], settings["primary_conninfo"], c.Account.home())), nil
}

// standbyNeeds lists the programs, certificates, password files and sockets by which a standby gets its WAL.
func standbyNeeds(restoreCommand, conninfo, home string) (a Allowed) {
	for _, word := range words(restoreCommand, false) {
		if filepath.IsAbs(word) {
			a.Read = append(a.Read, word)
		}
	}
	if conninfo == "" {
		return a
	}
	p := parameters(conninfo)
	for _, name := range []string{"passfile", "sslcert", "sslkey", "sslrootcert", "sslcrl", "sslcrldir"} {
		if filepath.IsAbs(p[name]) {
			a.Read = append(a.Read, p[name])
		}
	}
	if home != "" { // libpq's defaults
		a.Read = append(a.Read, filepath.Join(home, ".pgpass"), filepath.Join(home, ".postgresql"), filepath.Join(home, ".pg_service.conf"))
	}
	if p["service"] != "" {
		a.Read = append(a.Read, "/etc/postgresql-common/pg_service.conf", "/etc/sysconfig/pgsql/pg_service.conf")
	}
	if p["hostaddr"] != "" {
		return a
	}
	ports := strings.Split(p["port"], ",")
	for i, host := range strings.Split(p["host"], ",") {
		dirs := []string{host}
		if host == "" { // packages differ in their default
			dirs = []string{"/var/run/postgresql", "/run/postgresql", "/tmp"}
		}
		for _, dir := range dirs {
			if filepath.IsAbs(dir) {
				a.Sockets = append(a.Sockets, filepath.Join(dir, ".s.PGSQL."+cmp.Or(ports[min(i, len(ports)-1)], "5432")))
			}
		}
	}
	return a
}

// parameters reads a connection string in either of libpq's forms. It only serves to find paths, so it checks nothing.
// pgconn cannot do this: it opens the files, with the supervisor's rights and environment, and does not tell their names.
func parameters(conninfo string) map[string]string {
	p := map[string]string{}
	scheme, rest, _ := strings.Cut(conninfo, "://")
	if scheme != "postgresql" && scheme != "postgres" {
		for list := words(conninfo, true); len(list) > 0; list = list[1:] {
			pair := list[0]
			for len(list) > 1 && (!strings.Contains(pair, "=") || strings.Index(pair, "=") == len(pair)-1 && !strings.Contains(list[1], "=")) {
				pair, list = pair+list[1], list[1:] // blanks around the equal sign
			}
			name, value, _ := strings.Cut(pair, "=")
			p[name] = value
		}
		return p
	}
	unescape := func(s string) string {
		s, _ = url.PathUnescape(s)
		return s
	}
	if at := strings.IndexAny(rest, "@/"); at >= 0 && rest[at] == '@' {
		rest = rest[at+1:]
	}
	rest, query, _ := strings.Cut(rest, "?")
	rest, _, _ = strings.Cut(rest, "/")
	var hosts, ports []string
	for address := range strings.SplitSeq(rest, ",") {
		host, port, _ := strings.Cut(address, ":") // an IPv6 address is torn, but is no path either way
		hosts, ports = append(hosts, unescape(host)), append(ports, port)
	}
	p["host"], p["port"] = strings.Join(hosts, ","), strings.Join(ports, ",")
	for pair := range strings.SplitSeq(query, "&") {
		name, value, _ := strings.Cut(pair, "=")
		p[unescape(name)] = unescape(value)
	}
	return p
}

// words splits a text at blanks outside of single quotes. A backslash escapes the next character: for libpq everywhere,
// for a shell only outside of quotes.
func words(text string, libpq bool) (list []string) {
	var word []rune
	var quoted, escaped bool
	for _, r := range text + " " {
		switch {
		case escaped:
			word, escaped = append(word, r), false
		case r == '\\' && (libpq || !quoted):
			escaped = true
		case r == '\'':
			quoted = !quoted
		case quoted || !unicode.IsSpace(r):
			word = append(word, r)
		case len(word) > 0:
			list, word = append(list, string(word)), nil
		}
	}
	return list
}
