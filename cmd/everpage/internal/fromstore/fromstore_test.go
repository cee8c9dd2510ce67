package fromstore

import (
	"errors"
	"net"
	"os"
	"syscall"
	"testing"

	"everpage/cmd/node"
	"everpage/cmd/target"
	"everpage/pageapi"
	"everpage/wal/pg"
)

func TestLossesAt(t *testing.T) {
	const unknown, abandoned, main, branch = 0, 1, 2, 3
	forks := map[uint32]pg.LSN{abandoned: 0, main: 100}
	between := func(before, after pg.LSN) target.Point {
		return target.Point{Resolution: pageapi.Resolution{Branch: main, LSN: after - 1, Around: []pageapi.CommitEntry{{End: before}, {End: after}}}}
	}
	end := target.Point{Resolution: pageapi.Resolution{Branch: main, LSN: 300}, AtEnd: true}
	byTime := target.Spec{Time: "12:00"}
	for name, c := range map[string]struct {
		lost    uint32
		spec    target.Spec
		point   target.Point
		refused bool
	}{
		"the end of the damaged lineage": {main, target.Spec{}, end, true},
		"the end after a damaged root":   {unknown, target.Spec{}, end, true},
		"the end below a damaged branch": {branch, target.Spec{}, end, true},
		"the end of an intact lineage":   {abandoned, target.Spec{}, end, false},
		"a time before the damage":       {main, byTime, between(90, 110), false},
		"a time before the fork":         {abandoned, byTime, between(80, 90), false},
		"a time after the fork":          {abandoned, byTime, between(110, 120), false},
		"a time around the fork":         {abandoned, byTime, between(90, 110), true},
		"that time on main":              {abandoned, target.Spec{Time: "12:00", Branch: "main"}, between(90, 110), false},
	} {
		losses := lossesAt(node.Recovered{Forks: forks, Losses: []node.Loss{{Lineage: c.lost}}}, c.spec, c.point)
		if refused := len(losses) > 0; refused != c.refused {
			t.Errorf("%s: refused is %t", name, refused)
		}
	}
}

func TestOnlyAbandonedScratchIsRemoved(t *testing.T) {
	parent := t.TempDir()
	use := func() *scratch {
		s, err := newScratch(parent)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = s.remove() })
		if err := os.Mkdir(s.data(), 0o700); err != nil {
			t.Fatal(err)
		}
		return s
	}
	running, killed := use(), use()
	killed.locked.Close()
	use()
	if _, err := os.Stat(running.data()); err != nil {
		t.Error(err)
	}
	if _, err := os.Stat(killed.data()); err == nil {
		t.Error("the directory of a killed process remains")
	}
}

func TestNetworkReachesNoServer(t *testing.T) {
	for kind, address := range map[string]string{"tcp": "127.0.0.1:0", "unix": t.TempDir() + "/s"} {
		server, err := net.Listen(kind, address)
		if err != nil {
			t.Fatal(err)
		}
		defer server.Close()
		if _, err := newNetwork().DialContext(t.Context(), kind, server.Addr().String()); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("%s: %v", kind, err)
		}
	}
}
