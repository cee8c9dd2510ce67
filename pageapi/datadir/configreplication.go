package datadir

import (
	"net/netip"
	"slices"
	"strings"
)

// ReplicationRules returns the lines of the source's pg_hba.conf for physical replication over TCP, for a server that
// has none of the source's other authentication files. They let in nobody whom the source refuses, and nobody without a
// password: trust becomes md5, and a method that needs anything else becomes reject. The result ends before the first
// line that refers to another file. known is false if the source's file is not known.
func ReplicationRules(files []ConfigFile) (rules []string, known bool) {
	r := newConfReader(files)
	r.load()
	hba := r.files[r.settings["hba_file"]]
	if hba == nil {
		hba = r.files[hbaConf]
	}
	if hba == nil {
		return nil, false
	}
	for _, line := range accessLines(string(hba.Content)) {
		var fields [][]accessToken
		for _, t := range accessTokens(line) {
			if !t.listed || len(fields) == 0 {
				fields = append(fields, nil)
			}
			fields[len(fields)-1] = append(fields[len(fields)-1], t)
		}
		if len(fields) > 0 && strings.HasPrefix(fields[0][0].text, "include") {
			break
		}
		if len(fields) < 5 || !strings.HasPrefix(fields[0][0].text, "host") {
			continue
		}
		inFile := func(t accessToken) bool { return !t.quoted && strings.HasPrefix(t.text, "@") }
		replication := slices.ContainsFunc(fields[1], func(t accessToken) bool { return !t.quoted && t.text == "replication" })
		if slices.ContainsFunc(fields[1], inFile) || replication && slices.ContainsFunc(fields[2], inFile) {
			break
		}
		if replication {
			rules = append(rules, replicationRule(fields))
		}
	}
	return rules, true
}

// replicationRule rewrites a line of at least five fields: type, databases, roles, address, perhaps a mask, method, options.
func replicationRule(fields [][]accessToken) string {
	at := 4
	if _, err := netip.ParseAddr(fields[3][0].text); err == nil && len(fields) > 5 {
		at++
	}
	method := fields[at][0].text
	switch {
	case len(fields) > at+1 || !slices.Contains([]string{"trust", "password", "md5", "scram-sha-256"}, method):
		method = "reject"
	case method == "trust":
		method = "md5"
	}
	words := []string{fields[0][0].text, "replication"}
	for _, field := range fields[2:at] {
		var list []string
		for _, t := range field {
			if t.quoted || strings.ContainsAny(t.text, " \t,#\"") {
				t.text = `"` + strings.ReplaceAll(t.text, `"`, `""`) + `"`
			}
			list = append(list, t.text)
		}
		words = append(words, strings.Join(list, ","))
	}
	return strings.Join(append(words, method), " ")
}
