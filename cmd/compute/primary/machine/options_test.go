package machine

import (
	"net"
	"strings"
	"testing"
)

func TestCheckOptions(t *testing.T) {
	for options, isRefused := range map[string]bool{
		"":                              false,
		"-c work_mem=1GB -p 5433 -F":    false,
		"-k -Dirty":                     false,
		"-c synchronous_standby_names=": true,
		"-cSynchronous_Standby_Names=a": true,
		"-Fc restart_after_crash=on":    true,
		"--synchronous-standby-names=a": true,
		"-D /srv":                       true,
		"-c work_mem=1GB --config-file=/etc/other": true,
		"work_mem=1GB": true,
	} {
		if err := CheckOptions(strings.Fields(options)); (err != nil) != isRefused {
			t.Errorf("%q: got %v", options, err)
		}
	}
}

func TestTakenPortIsAProblem(t *testing.T) {
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	m := &Machine{Config: Config{Address: taken.Addr().String()}}
	if m.checkPort() == nil {
		t.Error("a port in use has passed")
	}
	taken.Close()
	if err := m.checkPort(); err != nil {
		t.Error(err)
	}
}

func TestWithSetting(t *testing.T) {
	for before, after := range map[string]string{
		"":                       "a = 'x'\n",
		"b = 1\nA=x # comment\n": "b = 1\nA=x # comment\n",
		"a = x\nb = 1\na = y":    "b = 1\na = 'x'\n",
		"# a = x":                "# a = x\na = 'x'\n",
	} {
		if got := string(withSetting([]byte(before), "a", "x")); got != after {
			t.Errorf("%q: got %q, want %q", before, got, after)
		}
	}
}

// A take-over requires four times max_wal_size, and 64 MB.
func TestWALFitsTheLimit(t *testing.T) {
	for _, limit := range []int64{LeastDisk, 256 << 20, 1<<30 - 1, 1 << 30, 20 << 30, 1 << 40} {
		l := layoutFor(limit, 2*limit)
		if 4*l.max+64<<20 > limit || l.max < 2*l.segment || l.slots > limit {
			t.Errorf("a limit of %d MB gives %+v", limit>>20, l)
		}
	}
}
