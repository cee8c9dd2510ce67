package stream

import (
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/jackc/pgx/v5/pgconn"
	"pgregory.net/rapid"

	"everpage/deploy/test/randtest"
)

func TestWithoutPassword(t *testing.T) {
	t.Parallel()
	for in, want := range map[string]string{
		"postgresql://r:first^x@db:5433/app":                   "dbname=app host=db port=5433 user=r",
		"postgresql://r:x@a:5433,b/app?port=5433":              "dbname=app host=a,b port=5433 user=r",
		"postgres://r:x@[::1]/?sslpassword=x&ssl=true":         "host=::1 sslmode=require user=r",
		"postgres://r:x#y?z@%2Frun%2Fpg":                       "host=/run/pg user=r",
		"postgres://db?%70assword=x&options=-c%20a.b%3Dx":      "host=db",
		"host='a b'password = 'it\\'s x'\vsslkey=/absent/file": "host='a b' sslkey=/absent/file",
		"host=db dbname= password=x":                           "host=db",
		"user=\xe4 password=x":                                 "postgresql:///?user=%E4",
		"password=x":                                           "postgresql:///?",
		"password='x":                                          "",
		"":                                                     "",
	} {
		if got := WithoutPassword(in); got != want {
			t.Errorf("%q became %q, want %q", in, got, want)
		}
	}
}

// TestNoPasswordSurvives writes a password in every way that libpq accepts. What is stored must be the same as for
// the connection string without it.
func TestNoPasswordSurvives(t *testing.T) {
	t.Parallel()
	letters := rapid.SampledFrom([]rune("Zq9^@:/?#&=%'\"\\ ,;[]+$<>|\tä"))
	randtest.Rapid(t)
	rapid.Check(t, func(t *rapid.T) {
		password := "S3" + rapid.StringOfN(letters, 0, 12, -1).Draw(t, "password") + "T4"
		keyword := rapid.SampledFrom(secretKeywords).Draw(t, "keyword")
		hosts := rapid.SampledFrom([]string{"db", "db:5433", "a:5433,b", "[::1]:5,b:6", "%2Ftmp", ""}).Draw(t, "hosts")
		encode := func(special string) (out string) { // no more than libpq requires
			for _, c := range password {
				if strings.ContainsRune(special, c) {
					out += fmt.Sprintf("%%%02X", c)
				} else {
					out += string(c)
				}
			}
			return out
		}
		quoted := "'" + strings.NewReplacer(`\`, `\\`, `'`, `\'`).Replace(password) + "'"
		escaped := strings.NewReplacer(`\`, `\\`, " ", `\ `, "\t", "\\\t").Replace(password)
		uri := "postgresql://r@" + hosts + "/app"
		for conninfo, clean := range map[string]string{
			"postgresql://r:" + encode("@/% ") + "@" + hosts + "/app":                             uri,
			uri + "?" + keyword + "=" + encode("&=% ") + "&sslmode=require":                       uri + "?sslmode=require",
			uri + "?" + keyword + "=" + strings.ReplaceAll(url.QueryEscape(password), "+", "%20"): uri,
			"host='db'" + keyword + " =\n" + quoted + "user=r":                                    "host=db user=r",
			keyword + "=" + escaped + " host=db " + keyword + "=" + quoted:                        "host=db",
		} {
			if got, want := WithoutPassword(conninfo), WithoutPassword(clean); got != want || got == "" {
				t.Fatalf("%q became %q, want %q", conninfo, got, want)
			}
			if got := slices.Collect(maps.Values(ConninfoSecrets(conninfo))); !slices.Equal(got, []string{password}) {
				t.Fatalf("secrets of %q: %q", conninfo, got)
			}
			line := "primary_conninfo = '" + strings.NewReplacer(`'`, `''`, `\`, `\\`, "\n", " ").Replace(conninfo) + "'\n"
			if got := string(WithoutSecrets([]byte(line))); strings.Contains(got, "S3") || strings.Contains(got, "T4") {
				t.Fatalf("%q became %q", line, got)
			}
		}
	})
}

func TestErrorsOmitPasswords(t *testing.T) {
	t.Parallel()
	for _, conninfo := range []string{
		"host=db password=one SECRET", "host=db password = SECRET port=x", "host=db password='a\\' SECRET' sslmode=x", "password='SECRET",
		"host=db connect_timeout= password=SECRET", "user=r,password=SECRET", "postgresql://r:a@SECRET@db/app", "postgresql://r:SECRET/x@db/app",
		"postgresql://db/?password=a&SECRET", "postgresql://r:SECRET%zz@db/app", "postgresql://db?user=r&password=SECRET@x", "pg://r:SECRET@db/app?a=b c",
		"dbname=postgresql://r:SECRET@db/app",
	} {
		err := CheckConninfo(conninfo)
		if err == nil {
			_, err = parseConninfo(conninfo, Replication, "")
		}
		if err == nil || strings.Contains(err.Error(), "SECRET") {
			t.Errorf("%q: %v", conninfo, err)
		}
	}
}

// FuzzConninfo compares the parser with the driver's, and checks that no credential is left in what is stored.
func FuzzConninfo(f *testing.F) {
	for _, seed := range []string{
		"host=a,b port=1,2 user='r s' password=x\\ y dbname = d", "postgresql://r:p^w@a:1,[::1],b/d%20e?sslmode=disable&sslpassword=x",
		"postgres://:@?ssl=true&sslmode=disable&a%20b=c", "user=a user='' database=\xe4 options='-c a=b'", "password='", "postgres://[a]b",
		"postgresql:// :p@a", "postgresql://a?user=",
	} {
		f.Add(seed)
	}
	summary := func(c *pgconn.Config) string {
		return fmt.Sprintf("%q %q %q %q %v %d", describe(c), c.Database, c.Password, c.RuntimeParams, c.TLSConfig != nil, len(c.Fallbacks))
	}
	f.Fuzz(func(t *testing.T, conninfo string) {
		stored := WithoutPassword(conninfo)
		if len(ConninfoSecrets(stored)) > 0 || WithoutPassword(stored) != stored || !utf8.ValidString(stored) {
			t.Fatalf("%q is stored as %q", conninfo, stored)
		}
		settings, err := parseSettings(conninfo)
		if err == nil && (settings["ssl"] == "true" || slices.ContainsFunc(filesOf, func(k string) bool { return settings[k] != "" })) {
			return // the driver would read arbitrary files; and ssl=true is valid in a URI only
		}
		want, driverErr := pgconn.ParseConfig(conninfo)
		if err != nil {
			if driverErr == nil {
				t.Fatalf("the driver accepts %q: %v", conninfo, err)
			}
			return
		}
		got, err := settings.config()
		if (err == nil) != (driverErr == nil) || (err == nil && summary(got) != summary(want)) {
			t.Fatalf("%q became %q: %v; the driver: %v", conninfo, settings.conninfo(), err, driverErr)
		}
	})
}
