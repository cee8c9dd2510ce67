package stream

import (
	"os"
	"path/filepath"
	"testing"
)

func TestPasswordFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "password")
	for content, want := range map[string]string{
		"a b": "a b", " a \n": " a ", "a\r\n": "a", "a\n\n": "a", "a\r\n\r\n": "a", "a\n \t\n": "a", "\na\n": "a", "\ufeffa\r\n": "a", " \n": " ",
		"": "", "\n": "", " \n \n": "", "a\nb\n": "", "a\x00": "",
	} {
		if err := os.WriteFile(file, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		conninfo, err := WithPasswordFile("host=db", file)
		if got := ConninfoValue(conninfo, "password"); got != want || (err == nil) != (want != "") {
			t.Errorf("%q: got %q, %v", content, got, err)
		}
	}
}
