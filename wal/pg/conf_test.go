package pg

import (
	"reflect"
	"testing"
)

func TestParseSetting(t *testing.T) {
	for line, want := range map[string]string{
		"a = 'b'\n":                  "a=b",
		"  A.b  'c d' # e":           "a.b=c d",
		"port=5433":                  "port=5433",
		"port 5433#x":                "port=5433",
		`x = 'it''s \'so\' \\ '`:     `x=it's 'so' \ `,
		"include_if_exists 'x.conf'": "include_if_exists=x.conf",
		`x = 'a\nb\t\101\0618'`:      "x=a\nb\tA18",
		"App.Größe = 1":              "app.größe=1",
		"x = ''":                     "x=",
		"# a = b":                    "",
		"":                           "",
		"a":                          "",
		"a = # b":                    "",
		"a = 'open":                  "",
		"1a = 2":                     "",
	} {
		name, value, ok := ParseSetting(line)
		got := ""
		if ok {
			got = name + "=" + value
		}
		if got != want {
			t.Errorf("%q is read as %q, want %q", line, got, want)
		}
	}
}

func TestReportRoundTrip(t *testing.T) {
	want := Report{DataDirectory: "/it's\n", ConfigFile: "/etc/caf\xe9", DataChecksums: "on", CustomUnknown: true, PendingRestart: []string{"a", "b"},
		Settings: []ReportedSetting{{"app.a", `\n'`, "/etc/x"}, {"app.b", "", "/etc/x"}, {"port", "1", FromCommandLine}}}
	if got := ParseReport(want.Format()); !reflect.DeepEqual(got, want) {
		t.Errorf("%+v, want %+v", got, want)
	}
}
