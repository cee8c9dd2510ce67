package stream

import (
	"errors"
	"strings"
	"testing"
)

func TestOtherDialectsAreRefused(t *testing.T) {
	t.Parallel()
	for conninfo, want := range map[string]string{
		"jdbc:postgresql://db:5433/shop?user=r&password=HIDDEN":  "JDBC",
		"jdbc:postgresql://db/shop":                              "JDBC",
		"Host=db;Port=5433;Username=r;Password=HIDDEN":           "Npgsql",
		"Server=db; User Id=r; Pwd=HIDDEN":                       "Npgsql",
		"host=db;port=5433":                                      "Npgsql",
		"database=shop;host=db":                                  "Npgsql",
		"password=HIDDEN;host=db":                                "Npgsql",
		"Driver={PostgreSQL};Server=db":                          "ODBC",
		"pgsql:host=db;dbname=shop":                              "semicolons",
		"postgresql+psycopg://r:HIDDEN@db/shop?sslmode=require":  "SQLAlchemy",
		"postgresql+psycopg2://r:HIDDEN@db/shop":                 `remove "+psycopg2"`,
		"postgis://r:HIDDEN@db/shop":                             "must begin",
		" postgresql://r:HIDDEN@db/shop?sslmode=require":         "must begin",
		"DATABASE_URL=postgresql://r:HIDDEN@db/shop":             "does not know",
		"spring.datasource.url=jdbc:postgresql://db/shop":        "no parameter",
		"dbname=postgresql://db/shop":                            "URI alone",
		"user=r,host=db":                                         "by spaces",
		"PGHOST=db":                                              `"PGHOST"`,
		"hots=db user=r":                                         `"hots"`,
		"host=db Port=5433":                                      `"Port"`,
		"postgresql://db/shop?schema=public&sslaccept=strict":    `"sslaccept"`,
		"postgresql://db/shop?password=unescaped&HIDDEN=therest": "does not know",
	} {
		_, plainErr := PlainConninfo(conninfo)
		_, clientErr := ClientConfig(conninfo)
		for _, err := range []error{CheckConninfo(conninfo), plainErr, clientErr} {
			if !errors.Is(err, ErrConninfo) || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "HIDDEN") {
				t.Errorf("%q: %v, want %q", conninfo, err, want)
			}
		}
	}
}

func TestLibpqStringsAreUnchanged(t *testing.T) {
	t.Parallel()
	for _, conninfo := range []string{
		"", "dbname=shop search_path=app TimeZone=UTC app.db_host=a role=owner", "host=db password=a;host=b", "host=/run/a=b",
		"postgres://r:a;b@db,db2/shop?ssl=true&options=-c%20a%3Db", "service=shop keepalives=1 client_encoding=UTF8",
	} {
		if got, err := PlainConninfo(conninfo); got != conninfo || err != nil {
			t.Errorf("%q became %q: %v", conninfo, got, err)
		}
	}
}

func TestPrismaParametersAreIgnored(t *testing.T) {
	t.Parallel()
	const conninfo = "postgresql://r@db/shop?schema=public&connection_limit=5"
	if got, err := PlainConninfo(conninfo); got != "dbname=shop host=db user=r" {
		t.Errorf("%q: %v", got, err)
	}
	cfg, err := parseConninfo(conninfo, SQL, "")
	if err != nil || cfg.RuntimeParams["schema"] != "" {
		t.Errorf("%+v: %v", cfg, err)
	}
}

func TestClientConfig(t *testing.T) {
	t.Parallel()
	cfg, err := ClientConfig("host=db hostaddr=192.0.2.1 application_name=mine keepalives=1")
	if err != nil {
		t.Fatal(err)
	}
	if cfg.RuntimeParams["application_name"] != "mine" || cfg.RuntimeParams["keepalives"] != "" || cfg.RuntimeParams["hostaddr"] != "" {
		t.Errorf("the server would get %v", cfg.RuntimeParams)
	}
}

func TestRefusedAddress(t *testing.T) {
	t.Parallel()
	for message, want := range map[string]string{
		`no pg_hba.conf entry for host "10.0.0.5", user "r"`: "10.0.0.5/32",
		`pg_hba.conf: »fd00::5«, »r«`:                        "fd00::5/128",
		`no pg_hba.conf entry for host "[local]", user "r"`:  LocalSocket,
		`pg_hba.conf`: "",
	} {
		if got := RefusedAddress(hbaHint("a b", "all", refusedClient(message))); got != want {
			t.Errorf("%s: %q, want %q", message, got, want)
		}
	}
}

func TestNoLineIsAdvisedForAPattern(t *testing.T) {
	t.Parallel()
	for _, names := range [][2]string{{"/re", ""}, {"r", "/db"}, {"a\nb", ""}, {"r", "a\rb"}} {
		if advice := hbaHint(names[0], names[1], "all"); !strings.Contains(advice, "cannot name") {
			t.Errorf("%q: %s", names, advice)
		}
	}
}
