// Package hba decides by the rules of a pg_hba.conf whether a TCP client may log in. It follows PostgreSQL's check_hba.
// Where it cannot tell whether a line matches, the client is refused.
package hba

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"everpage/wal/pg"
)

// Rules are the records of a file, in order.
type Rules struct {
	rules []rule
}

type rule struct {
	where            string
	missing          string // the included file that could not be read; the other fields are empty then
	connection       string
	databases, roles []name
	address          address
	method           string
	clientCert       bool
}

// Client is a connection attempt.
type Client struct {
	Address     netip.Addr
	TLS         bool
	Replication bool // physical; Database does not count
	Database    string
	Role        string
	// MemberOf reports whether the role is, or is a direct or indirect member of, the named role.
	MemberOf func(role string) bool
}

// Match is the line that admits a client.
type Match struct {
	where      string
	method     string
	clientCert bool
}

// Refusal is the error for a client that the rules keep out.
type Refusal struct {
	Message string
	// Undecided is set if PostgreSQL might admit the client, but that cannot be verified here.
	Undecided bool
}

func (e *Refusal) Error() string { return e.Message }

var (
	connectionTypes = []string{"local", "host", "hostssl", "hostnossl", "hostgssenc", "hostnogssenc"}
	passwordMethods = []string{"trust", "password", "md5", "scram-sha-256"}
	otherMethods    = []string{"reject", "ident", "peer", "gss", "sspi", "pam", "bsd", "ldap", "cert", "radius", "oauth"}
	tlsOptions      = []string{"clientcert=verify-ca", "clientcert=verify-full", "clientname=CN", "clientname=DN"}
)

// Read reads the rules of a server of the given major version. As in PostgreSQL, one invalid line invalidates the file.
func Read(files pg.HBAFiles, file string, major pg.Major) (*Rules, error) {
	lines, err := pg.ReadHBA(files, file, major)
	if err != nil {
		return nil, err
	}
	r := &Rules{}
	for _, line := range lines {
		where := fmt.Sprintf("line %d of %s", line.Number, line.File)
		rule, err := parseRule(line, major)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", where, err)
		}
		rule.where = where
		r.rules = append(r.rules, rule)
	}
	return r, nil
}

// Missing returns the files that the rules refer to and that could not be read.
func (r *Rules) Missing() (files []string) {
	for _, rule := range r.rules {
		if rule.missing != "" {
			files = append(files, rule.missing)
		}
		for _, n := range slices.Concat(rule.databases, rule.roles) {
			if n.Missing {
				files = append(files, n.Text)
			}
		}
	}
	return files
}

// fields are those of a line that are still to be parsed.
type fields [][]pg.HBAToken

func (f *fields) list(what string) ([]pg.HBAToken, error) {
	if len(*f) == 0 {
		return nil, fmt.Errorf("end of line before %s", what)
	}
	field := (*f)[0]
	*f = (*f)[1:]
	return field, nil
}

func (f *fields) single(what string) (pg.HBAToken, error) {
	field, err := f.list(what)
	switch {
	case err != nil:
		return pg.HBAToken{}, err
	case len(field) > 1:
		return pg.HBAToken{}, fmt.Errorf("multiple values specified for %s", what)
	case field[0].Missing:
		return pg.HBAToken{}, fmt.Errorf("could not read %s from file %q", what, field[0].Text)
	}
	return field[0], nil
}

func parseRule(line pg.HBALine, major pg.Major) (r rule, err error) {
	if line.Missing {
		return rule{missing: line.Fields[1][0].Text}, nil
	}
	f := fields(line.Fields)
	connection, err := f.single("connection type")
	if err != nil {
		return r, err
	}
	if r.connection = connection.Text; !slices.Contains(connectionTypes, r.connection) {
		return r, fmt.Errorf("invalid connection type %q", r.connection)
	}
	databases, err := f.list("database")
	if err != nil {
		return r, err
	}
	roles, err := f.list("role")
	if err != nil {
		return r, err
	}
	r.databases, r.roles = parseNames(databases, major), parseNames(roles, major)
	if r.connection != "local" {
		if r.address, err = parseAddress(&f); err != nil {
			return r, err
		}
	}
	method, err := f.single("authentication method")
	if err != nil {
		return r, err
	}
	if r.method = method.Text; !slices.Contains(passwordMethods, r.method) && !slices.Contains(otherMethods, r.method) {
		return r, fmt.Errorf("invalid authentication method %q", r.method)
	}
	if local := r.connection == "local"; r.method == "peer" && !local || r.method == "gss" && local ||
		r.method == "cert" && r.connection != "hostssl" {
		return r, fmt.Errorf("%s authentication is not supported on %s connections", r.method, r.connection)
	}
	for _, option := range slices.Concat(f...) {
		if err := r.checkOption(option.Text); err != nil {
			return r, err
		}
		r.clientCert = r.clientCert || strings.HasPrefix(option.Text, "clientcert=")
	}
	return r, nil
}

// checkOption validates the options of the methods that have no secrets. Removing a secret may have broken those of
// another method, which refuses anyway.
func (r *rule) checkOption(option string) error {
	mapped := slices.Contains([]string{"ident", "peer", "cert"}, r.method)
	switch name, _, ok := strings.Cut(option, "="); {
	case !mapped && r.method != "reject" && !slices.Contains(passwordMethods, r.method):
	case !ok:
		return errors.New("authentication option not in name=value format")
	case mapped && name == "map":
	case r.connection != "hostssl" || !slices.Contains(tlsOptions, option):
		return fmt.Errorf("invalid authentication option %q for %s on %s connections", name, r.method, r.connection)
	}
	return nil
}

// CheckLine returns an error for a line that PostgreSQL rejects. It does not find every such line.
func CheckLine(line pg.HBALine, major pg.Major) error {
	_, err := parseRule(line, major)
	return err
}

// verdict is the result of a comparison. The order makes min a logical AND, and max a logical OR.
type verdict int

const (
	no verdict = iota
	unknown
	yes
)

func verdictOf(b bool) verdict {
	if b {
		return yes
	}
	return no
}

// Match returns the first line that matches the client. The error is a *Refusal.
func (r *Rules) Match(ctx context.Context, c Client) (Match, error) {
	host := &peer{address: c.Address.Unmap().WithZone("")}
	for _, rule := range r.rules {
		if rule.missing != "" {
			return Match{}, undecided("%s includes %q, which could not be read", rule.where, rule.missing)
		}
		v := min(rule.matchConnection(c), matchDatabase(rule.databases, c), matchRole(rule.roles, c))
		if v == no {
			continue
		}
		switch min(v, rule.address.match(ctx, host)) {
		case no:
			continue
		case unknown:
			return Match{}, undecided("%s has a file, regular expression or address that cannot be evaluated", rule.where)
		}
		if rule.method == "reject" {
			return Match{}, &Refusal{Message: "pg_hba.conf rejects " + c.describe("connection for ")}
		}
		return Match{rule.where, rule.method, rule.clientCert}, nil
	}
	if c.Replication {
		return Match{}, &Refusal{Message: "no pg_hba.conf entry for " + c.describe("connection from ")}
	}
	return Match{}, &Refusal{Message: "no pg_hba.conf entry for " + c.describe("")}
}

func undecided(format string, args ...any) error {
	return &Refusal{Message: "everpage sql cannot apply pg_hba.conf: " + fmt.Sprintf(format, args...), Undecided: true}
}

func (r *rule) matchConnection(c Client) verdict {
	switch r.connection {
	case "host", "hostnogssenc":
		return yes
	case "hostssl":
		return verdictOf(c.TLS)
	case "hostnossl":
		return verdictOf(!c.TLS)
	}
	return no
}

func (c Client) describe(lead string) string {
	encryption := "no encryption"
	if c.TLS {
		encryption = "SSL encryption"
	}
	if c.Replication {
		return fmt.Sprintf("replication %shost %q, user %q, %s", lead, c.Address.Unmap(), c.Role, encryption)
	}
	return fmt.Sprintf("%shost %q, user %q, database %q, %s", lead, c.Address.Unmap(), c.Role, c.Database, encryption)
}

// ByPassword returns a *Refusal unless the role's password satisfies the line.
func (m Match) ByPassword() error {
	switch {
	case !slices.Contains(passwordMethods, m.method):
		return undecided("%s requires %s authentication, and only passwords can be verified", m.where, m.method)
	case m.clientCert:
		return undecided("%s requires a client certificate, and only passwords can be verified", m.where)
	}
	return nil
}

// NeedsSCRAM reports whether the line refuses passwords that are stored as MD5 hashes.
func (m Match) NeedsSCRAM() bool { return m.method == "scram-sha-256" }
