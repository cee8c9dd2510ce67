package hba

import (
	"errors"
	"fmt"
	"net/netip"
	"reflect"
	"strings"
	"testing"

	"everpage/wal/pg"
)

func decide(t *testing.T, text string, major pg.Major, c Client) string {
	rules, err := Read(storedFiles{"pg_hba.conf": []byte(text), "names.conf": []byte("ann, bob # all\n"), "d/a.conf": []byte("host all ann all reject")}, "pg_hba.conf", major)
	if err != nil {
		return "invalid"
	}
	m, err := rules.Match(t.Context(), c)
	if err == nil {
		err = m.ByPassword()
	}
	switch refusal, refused := errors.AsType[*Refusal](err); {
	case !refused:
		return "admitted"
	case refusal.Undecided:
		return "undecided"
	}
	return "refused"
}

// These are the cases that a real server cannot decide for us: other addresses, and rules that we cannot evaluate.
func TestRules(t *testing.T) {
	const rest = "\nhost all all all md5"
	for _, c := range []struct{ address, text, want string }{
		{"192.0.2.7", "host all all 192.0.2.0/29 trust", "admitted"},
		{"192.0.2.8", "host all all 192.0.2.0/29 trust", "refused"},
		{"::ffff:192.0.2.7", "host all all 192.0.2.0/24 trust", "admitted"},
		{"192.0.2.7", "host all all ::/0 trust", "refused"},
		{"2001:db8::1", "host all all 0.0.0.0/0 trust", "refused"},
		{"2001:db8::1", "host all all 2001:db8::/32 trust", "admitted"},
		{"192.9.2.7", "host all all 192.0.2.0 255.0.255.0 trust", "admitted"},
		{"192.0.2.7", "host all all 192.0/16 reject" + rest, "undecided"},
		{"192.0.2.7", "host all all all ldap ldapserver=x" + rest, "undecided"},
		{"192.0.2.7", "hostssl all all all cert" + rest, "undecided"},
		{"192.0.2.7", "hostssl all all all scram-sha-256 clientcert=verify-ca" + rest, "undecided"},
		{"192.0.2.7", "host all all all gss" + rest, "undecided"},
		{"192.0.2.7", "hostgssenc all all all gss" + rest, "admitted"},
		{"192.0.2.7", "host all bob all ldap ldapserver=x" + rest, "admitted"},
		{"192.0.2.7", "host all @/etc/names all reject" + rest, "undecided"},
		{"192.0.2.7", "host other @/etc/names all reject" + rest, "admitted"},
		{"192.0.2.7", "host all @names.conf all reject" + rest, "refused"},
		{"192.0.2.7", "include /etc/more.conf" + rest, "undecided"},
		{"192.0.2.7", "include_if_exists /etc/more.conf" + rest, "undecided"},
		{"192.0.2.7", "include_if_exists more.conf" + rest, "admitted"},
		{"192.0.2.7", "include_dir d" + rest, "refused"},
		{"192.0.2.7", rest + "\ninclude /etc/more.conf", "admitted"},
		{"192.0.2.7", `host all /(n)\1 all reject` + rest, "undecided"},
		{"192.0.2.7", `host all /\bann all md5`, "undecided"}, // a backspace there, a word boundary in Go
		{"192.0.2.7", `host all /[[:<:]]ann all reject` + rest, "undecided"},
		{"192.0.2.7", "include pg_hba.conf", "invalid"},
		{"192.0.2.7", rest + "\nhost all all all sesame", "invalid"},
		{"192.0.2.7", "", "refused"},
	} {
		client := Client{Address: netip.MustParseAddr(c.address), TLS: true, Database: "shop", Role: "ann"}
		if got := decide(t, c.text, 18, client); got != c.want {
			t.Errorf("%q for %s: %s, want %s", c.text, c.address, got, c.want)
		}
	}
}

// Any file is either invalid or gives a decision, and the form in which it is stored has the same records.
func FuzzRules(f *testing.F) {
	f.Add("host \"a b\",sameuser +\"g\"\"h\",@names.conf, \\\n/^a.*$ 192.0.2.0 255.255.255.0 md5 # x\ninclude_dir d\n")
	f.Add("hostssl all @gone ::1/128 cert clientcert=verify-full\r\ninclude /x\nlocal \"\" \\\"\" peer")
	f.Fuzz(func(t *testing.T, text string) {
		read := func(text string) (fields [][][]pg.HBAToken, stored string, err error) {
			lines, err := pg.ReadHBA(storedFiles{"f": []byte(text)}, "f", 18)
			for _, line := range lines {
				fields, stored = append(fields, line.Fields), stored+fmt.Sprintln(line)
			}
			return fields, stored, err
		}
		want, stored, err := read(text)
		if err != nil {
			return
		}
		if got, _, err := read(stored); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("stored as %q: %v, want %v; error: %v", stored, got, want, err)
		}
		rules, err := Read(storedFiles{"f": []byte(text)}, "f", 18)
		if err != nil {
			return
		}
		for _, r := range rules.rules {
			if r.address.kind == byHostName { // no lookups
				return
			}
		}
		client := Client{Address: netip.MustParseAddr("192.0.2.7"), Database: "shop", Role: "ann", MemberOf: func(string) bool { return false }}
		if _, err := rules.Match(t.Context(), client); err == nil && !strings.Contains(stored, "host") && !strings.Contains(stored, `h"`) {
			t.Errorf("%q admits a TCP client", stored)
		}
	})
}
