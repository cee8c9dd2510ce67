package stream

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// This file recognizes connection strings that were written for other drivers. Most of them are well-formed keyword
// strings: "Host=db;Port=5433" gives one value to the keyword "Host". The driver would take that for a setting of the
// session, and send it to the default server.

// prismaKeywords configure Prisma's own client. They say nothing about the server, and are ignored.
var prismaKeywords = []string{"schema", "connection_limit", "pool_timeout", "socket_timeout", "statement_cache_size",
	"max_connection_lifetime", "max_idle_connection_lifetime"}

// libpqKeywords are the keywords of libpq and of the driver.
var libpqKeywords = slices.Concat(harmlessKeywords, secretKeywords, libpqIgnored, libpqRefused, []string{"options"})

// oneWordSettings are the settings of a session whose names have neither an underscore nor a dot.
var oneWordSettings = []string{"datestyle", "geqo", "intervalstyle", "jit", "role", "seed", "timezone", "xmlbinary", "xmloption"}

var (
	settingName = regexp.MustCompile(`^[\w.$[:^ascii:]]+$`)
	// variableName matches names such as DATABASE_URL and db_host, which no setting of a session has.
	variableName = regexp.MustCompile(`^(db|pg|postgres|database|server|host|user|ssl)_|_(host|hostname|server|port|url|uri|dsn)$`)
	// swallowedServer matches a value that goes on with the server's address, after a separator that libpq does not know.
	swallowedServer = regexp.MustCompile(`(?i)[;,&](host|server|port)=`)
	// driverScheme matches the beginning of a URL of SQLAlchemy, and anyScheme that of any URL.
	driverScheme = regexp.MustCompile(`^postgres(?:ql)?(\+\w+)://`)
	anyScheme    = regexp.MustCompile(`^[^=]*://`)
	// mayHavePassword matches strings of which no part can be quoted in an error.
	mayHavePassword = regexp.MustCompile(`(?i)pass|pwd|secret|_key|@`)
)

var errScheme = errors.New("a URI must begin with postgresql:// or postgres://")

// PlainConninfo returns a connection string without the parameters of Prisma, and otherwise unchanged. It refuses one
// that is malformed or is meant for another driver. It reads neither files nor the environment.
func PlainConninfo(conninfo string) (string, error) {
	s, err := parseInput(conninfo)
	if err != nil {
		return "", err
	}
	given := len(s)
	for _, keyword := range prismaKeywords {
		delete(s, keyword)
	}
	if len(s) == given {
		return conninfo, nil
	}
	return s.conninfo(), nil
}

// parseInput is parseSettings for a string that a user has just given. Stored strings are not checked again.
func parseInput(conninfo string) (connSettings, error) {
	s, err := parseSettings(conninfo)
	if err == nil {
		err = s.checkDialect(!mayHavePassword.MatchString(conninfo))
	}
	switch {
	case err == nil:
		return s, nil
	case strings.HasPrefix(conninfo, "jdbc:"):
		err = errors.New(`it is a JDBC URL; remove "jdbc:" and the parameters that only JDBC has`)
	case driverScheme.MatchString(conninfo):
		err = fmt.Errorf("it is an SQLAlchemy URL; remove %q", driverScheme.FindStringSubmatch(conninfo)[1])
	case anyScheme.MatchString(conninfo) && !strings.HasPrefix(conninfo, "postgresql://") && !strings.HasPrefix(conninfo, "postgres://"):
		err = errScheme
	case strings.Contains(conninfo, ";") && !strings.Contains(conninfo, "://"):
		err = fmt.Errorf("%w; the form of Npgsql and ODBC, with semicolons, is not supported", err)
	}
	return nil, malformedConninfo(err)
}

// checkDialect refuses settings that neither libpq nor a server would understand. With quote, it names the keyword.
func (s connSettings) checkDialect(quote bool) error {
	for _, keyword := range slices.Sorted(maps.Keys(s)) {
		switch {
		case strings.Contains(keyword, "://"):
			return errScheme
		case knownKeyword(keyword):
		case quote:
			return fmt.Errorf("libpq has no parameter %q", keyword)
		default:
			return errors.New("it has a parameter that libpq does not know")
		}
	}
	host := s["host"]
	if strings.ContainsAny(host, ";=") && !strings.HasPrefix(host, "/") {
		return errors.New("the host is not a host name; separate keywords by spaces")
	}
	if host != "" || s["hostaddr"] != "" || s["service"] != "" {
		return nil
	}
	if strings.Contains(s["dbname"], "://") {
		return errors.New("the name of the database is a URI; give the URI alone")
	}
	for _, value := range s {
		if swallowedServer.MatchString(value) {
			return errors.New("the server is named inside another value; separate keywords by spaces")
		}
	}
	return nil
}

// knownKeyword reports whether a keyword is libpq's or Prisma's, or may be a setting of the session, such as
// search_path or app.tenant. Only the server knows all settings, so those are recognized by the shape of their names.
func knownKeyword(keyword string) bool {
	name := strings.ToLower(keyword)
	switch {
	case slices.Contains(libpqKeywords, keyword), slices.Contains(prismaKeywords, keyword):
		return true
	case !settingName.MatchString(name), strings.HasPrefix(name, "spring."):
		return false
	case strings.Contains(name, "."):
		return true
	case strings.Contains(name, "_"):
		return name == "ssl_renegotiation_limit" || !variableName.MatchString(name)
	}
	return slices.Contains(oneWordSettings, name)
}
