package stream

import (
	"errors"
	"fmt"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"
)

// connSettings are the parameters that a connection string itself gives, without defaults from the environment.
//
// The driver parses connection strings too, but it does not expose the result and its errors quote the input.
// FuzzConninfo checks that both agree.
type connSettings map[string]string

const conninfoSpace = " \t\n\r\v\f"

// parseSettings parses a URI or a keyword string as libpq does. Its errors never quote the input, because any part of
// a malformed string may belong to a password.
func parseSettings(conninfo string) (connSettings, error) {
	if strings.ContainsRune(conninfo, 0) {
		return nil, errors.New("it contains a zero byte")
	}
	s := connSettings{}
	for _, scheme := range []string{"postgresql://", "postgres://"} {
		if rest, ok := strings.CutPrefix(conninfo, scheme); ok {
			return s, s.parseURI(rest)
		}
	}
	return s, s.parseKeywords(conninfo)
}

func (s connSettings) set(keyword, value string) {
	if keyword == "database" { // the driver's alias
		keyword = "dbname"
	}
	s[keyword] = value
}

func (s connSettings) parseKeywords(rest string) error {
	for {
		if rest = strings.TrimLeft(rest, conninfoSpace); rest == "" {
			return nil
		}
		keyword, after, ok := strings.Cut(rest, "=")
		keyword = strings.TrimRight(keyword, conninfoSpace)
		if !ok || keyword == "" || strings.ContainsAny(keyword, conninfoSpace) {
			return errors.New("a word is not of the form keyword=value; put values with spaces in single quotes")
		}
		var value string
		if value, rest, ok = cutValue(strings.TrimLeft(after, conninfoSpace)); !ok {
			return errors.New("a quoted value is not terminated")
		}
		if keyword != "user" || value != "" {
			s.set(keyword, value)
		}
	}
}

// cutValue reads the value at the start of s. ok is false if its closing quote is missing.
func cutValue(s string) (value, rest string, ok bool) {
	s, quoted := strings.CutPrefix(s, "'")
	var b strings.Builder
	for i := 0; i < len(s); i++ {
		switch c := s[i]; {
		case c == '\\':
			if i++; i < len(s) {
				b.WriteByte(s[i])
			}
		case quoted && c == '\'', !quoted && strings.IndexByte(conninfoSpace, c) >= 0:
			return b.String(), s[i+1:], true
		default:
			b.WriteByte(c)
		}
	}
	return b.String(), "", !quoted
}

// parseURI parses what follows the scheme. net/url cannot: it rejects lists of hosts and characters that libpq accepts.
func (s connSettings) parseURI(rest string) (err error) {
	var user, password string
	if i := strings.IndexAny(rest, "@/"); i >= 0 && rest[i] == '@' {
		user, password, _ = strings.Cut(rest[:i], ":")
		rest = rest[i+1:]
	}
	hosts, ports, rest, err := cutHosts(rest)
	if err != nil {
		return err
	}
	path, query, _ := strings.Cut(rest, "?")
	parts := map[string]string{"user": user, "password": password, "host": hosts, "port": ports, "dbname": strings.TrimPrefix(path, "/")}
	for keyword, raw := range parts {
		if raw == "" {
			continue
		}
		if s[keyword], err = decodeURIPart(raw); err != nil {
			return err
		}
	}
	return s.parseQuery(query)
}

// cutHosts reads host[:port][,...] and returns the hosts and the ports as comma-separated lists.
func cutHosts(s string) (hosts, ports, rest string, err error) {
	until := func(delimiters string) (part string) {
		i := strings.IndexAny(s, delimiters)
		if i < 0 {
			i = len(s)
		}
		part, s = s[:i], s[i:]
		return part
	}
	skip := func(prefix string) (found bool) {
		s, found = strings.CutPrefix(s, prefix)
		return found
	}
	for {
		if skip("[") {
			address := until("]")
			if address == "" || !skip("]") || until(":/?,") != "" {
				return "", "", "", errors.New("an IPv6 address in brackets is malformed")
			}
			hosts += address
		} else {
			hosts += until(":/?,")
		}
		if skip(":") {
			ports += until("/?,")
		}
		if !skip(",") {
			return hosts, ports, s, nil
		}
		hosts, ports = hosts+",", ports+","
	}
}

func (s connSettings) parseQuery(query string) error {
	sslIsLast := false
	for query != "" {
		var pair string
		pair, query, _ = strings.Cut(query, "&")
		if strings.Count(pair, "=") != 1 {
			return errors.New(`a URI parameter is not of the form keyword=value; write "&" as %26 and "=" as %3D in values`)
		}
		rawKeyword, rawValue, _ := strings.Cut(pair, "=")
		keyword, err := decodeURIPart(rawKeyword)
		if err != nil {
			return err
		}
		value, err := decodeURIPart(rawValue)
		if err != nil {
			return err
		}
		s.set(keyword, value)
		if keyword == "ssl" || keyword == "sslmode" {
			sslIsLast = keyword == "ssl"
		}
	}
	if s["ssl"] == "true" { // JDBC's spelling
		if delete(s, "ssl"); sslIsLast {
			s["sslmode"] = "require"
		}
	}
	return nil
}

func decodeURIPart(raw string) (string, error) {
	raw = strings.Trim(raw, " ")
	text, err := url.PathUnescape(raw)
	if err != nil || strings.Contains(raw, " ") || strings.ContainsRune(text, 0) {
		return "", errors.New(`the URI has an invalid percent-encoding or a space; write "%" as %25 and a space as %20`)
	}
	return text, nil
}

var plainKeyword = regexp.MustCompile(`^[\w.]+$`)

// conninfo formats the settings as a connection string that is valid UTF-8 and never empty.
func (s connSettings) conninfo() string {
	var words, params []string
	needsURI := len(s) == 0
	escape := func(text string) string { return strings.ReplaceAll(url.QueryEscape(text), "+", "%20") }
	for _, keyword := range slices.Sorted(maps.Keys(s)) {
		value := s[keyword]
		emptyUser := keyword == "user" && value == "" // the keyword form ignores it
		needsURI = needsURI || emptyUser || !plainKeyword.MatchString(keyword) || !utf8.ValidString(value)
		params = append(params, escape(keyword)+"="+escape(value))
		if value == "" || strings.ContainsAny(value, conninfoSpace+`'\`) {
			value = "'" + strings.NewReplacer(`\`, `\\`, `'`, `\'`).Replace(value) + "'"
		}
		words = append(words, keyword+"="+value)
	}
	if needsURI {
		return "postgresql:///?" + strings.Join(params, "&")
	}
	return strings.Join(words, " ")
}

// with returns the connection string with another value for one keyword.
func (s connSettings) with(keyword, value string) string {
	changed := maps.Clone(s)
	changed[keyword] = value
	return changed.conninfo()
}

// harmlessKeywords say where and how to connect. Only these are stored outside the cluster.
var harmlessKeywords = []string{
	"host", "hostaddr", "port", "dbname", "user", "passfile", "service", "servicefile", "connect_timeout", "target_session_attrs",
	"sslmode", "sslnegotiation", "sslcert", "sslcertmode", "sslkey", "sslrootcert", "sslsni", "channel_binding", "require_auth",
	"gssencmode", "krbsrvname", "krbspn", "min_protocol_version", "max_protocol_version",
}

// secretKeywords are libpq's keywords whose values are credentials.
var secretKeywords = []string{"password", "sslpassword", "oauth_client_secret", "scram_client_key", "scram_server_key"}

// embeddedPassword matches a value that has swallowed a password, as in "dbname= password=x" or "user=a,password=x".
var embeddedPassword = regexp.MustCompile(`(?i)password\s*=|://.*:.*@`)

// swallowedPassword reports whether a harmless keyword's value seems to contain a password or a part of one.
func swallowedPassword(keyword, value string) bool {
	if keyword == "host" { // the rest of a password with an unescaped "@"; a socket's path may contain one
		for host := range strings.SplitSeq(value, ",") {
			if !strings.HasPrefix(host, "/") && strings.LastIndexByte(host, '@') > 0 {
				return true
			}
		}
	}
	return slices.Contains(harmlessKeywords, keyword) && embeddedPassword.MatchString(value)
}

// checkPasswordPlacement rejects a typing mistake that would put a password into messages or into the server's log.
func (s connSettings) checkPasswordPlacement() error {
	for _, keyword := range harmlessKeywords {
		if swallowedPassword(keyword, s[keyword]) {
			return &ConnectError{
				Kind: ErrConninfo, Where: "conninfo", Err: fmt.Errorf("the value of %q seems to contain a password", keyword),
				Hint: `separate keywords by spaces, write an empty value as '', and write "@" as %40 in a URI's password`,
			}
		}
	}
	return nil
}

// CheckConninfo rejects a connection string that is malformed, is meant for another driver, or has a password in the
// wrong place.
func CheckConninfo(conninfo string) error {
	s, err := parseInput(conninfo)
	if err != nil {
		return err
	}
	return s.checkPasswordPlacement()
}

// WithPassword returns a connection string with a password, which replaces any that it had.
func WithPassword(conninfo, password string) (string, error) {
	s, err := parseInput(conninfo)
	if err != nil {
		return "", err
	}
	return s.with("password", password), nil
}

// ConninfoValue returns what a connection string itself gives for a keyword, or "" if it is malformed.
func ConninfoValue(conninfo, keyword string) string {
	s, err := parseSettings(conninfo)
	if err != nil {
		return ""
	}
	return s[keyword]
}

// WithoutPassword rebuilds a connection string from its harmless settings, in a canonical form. It returns "" for an
// empty or malformed one.
func WithoutPassword(conninfo string) string {
	s, err := parseSettings(conninfo)
	if err != nil || conninfo == "" {
		return ""
	}
	maps.DeleteFunc(s, func(keyword, value string) bool {
		return !slices.Contains(harmlessKeywords, keyword) || swallowedPassword(keyword, value)
	})
	return s.conninfo()
}

// ConninfoSecrets returns the credentials in a connection string, by keyword.
func ConninfoSecrets(conninfo string) map[string]string {
	s, err := parseSettings(conninfo)
	if err != nil {
		return nil
	}
	maps.DeleteFunc(s, func(keyword, value string) bool {
		return value == "" || !slices.Contains(secretKeywords, keyword) && !swallowedPassword(keyword, value)
	})
	return s
}
