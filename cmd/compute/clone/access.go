package clone

import (
	"io/fs"
	"net/netip"
	"slices"
	"strings"

	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// localAccess lets those in by the socket who may open its directory, and others on this machine by a role's password.
const localAccess = `# TYPE  DATABASE  USER  ADDRESS       METHOD
local   all       all                 trust
host    all       all   127.0.0.1/32  md5
host    all       all   ::1/128       md5
`

// access returns the clone's pg_hba.conf. A standby also serves standbys of its own, before and after a promotion.
func (s *settings) access() string {
	const note = "the clone has its own pg_hba.conf and pg_ident.conf: its socket requires no password, and localhost requires the role's password"
	if s.clone.Kind() == KindWriter {
		return "local all all trust\nlocal replication all trust\n"
	}
	if s.clone.Kind() != KindStandby {
		s.clone.Differences = append(s.clone.Differences, note)
		return localAccess
	}
	rules := append([]string{"local replication all trust"}, replicationRules(s.cluster.Files, s.cluster.Control.Major)...)
	s.clone.Differences = append(s.clone.Differences, note+"; its replication entries are: "+pg.Text(strings.Join(rules, "; ")))
	return localAccess + strings.Join(rules, "\n") + "\n"
}

// replicationRules returns the source's lines for physical replication over TCP. They let in nobody whom the source
// refuses, and nobody without a password. So they end before the first line that refers to a file that is not known.
func replicationRules(files sourceFiles, major pg.Major) (rules []string) {
	lines, err := pg.ReadHBA(files, pg.ExpandedHBA, major)
	if err != nil {
		lines, err = pg.ReadHBA(files, "pg_hba.conf", major)
	}
	if err != nil {
		return []string{"host replication all 127.0.0.1/32 md5", "host replication all ::1/128 md5"}
	}
	missing := func(t pg.HBAToken) bool { return t.Missing }
	replication := pg.HBAToken{Text: "replication"}
	for _, line := range lines {
		if line.Missing {
			break
		}
		f := line.Fields // type, databases, roles, address, perhaps a mask, method, options
		if len(f) < 5 || !strings.HasPrefix(f[0][0].Text, "host") || !slices.Contains(f[1], replication) && !slices.ContainsFunc(f[1], missing) {
			continue
		}
		if slices.ContainsFunc(slices.Concat(f...), missing) {
			break
		}
		at := 4
		if _, err := netip.ParseAddr(f[3][0].Text); err == nil && len(f) > 5 {
			at++
		}
		method := f[at][0].Text
		switch {
		case len(f) > at+1 || !slices.Contains([]string{"trust", "password", "md5", "scram-sha-256"}, method):
			method = "reject" // the clone has no certificates, maps or directory servers
		case method == "trust":
			method = "md5"
		}
		f[1] = []pg.HBAToken{replication}
		rules = append(rules, pg.HBALine{Fields: f[:at]}.String()+" "+method)
	}
	return rules
}

// sourceFiles implements pg.HBAFiles. A file that is not among them may still exist on the source.
type sourceFiles []datadir.ConfigFile

func (files sourceFiles) ReadFile(name string) ([]byte, error) {
	for _, f := range files {
		if f.Path == name {
			return f.Content, nil
		}
	}
	return nil, fs.ErrPermission
}

func (sourceFiles) List(string) ([]string, error) { return nil, fs.ErrPermission }
