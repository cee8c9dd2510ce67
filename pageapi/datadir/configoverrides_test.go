package datadir

import (
	"strings"
	"testing"

	"everpage/cluster/mountmode"
)

func TestOnlyADisposableCopyKeepsFullPageWritesOff(t *testing.T) {
	const unsafe = "full_page_writes = off\nfsync = off\n"
	for _, c := range []struct {
		options     Options
		auto, want  string
		notedWrites bool
		notedSync   bool
	}{
		{Options{Mounted: true}, unsafe, "on", true, true},
		{Options{Mounted: true}, "", "", false, false},
		{Options{InPlace: true}, unsafe, "on", true, true},
		{Options{}, unsafe, "on", true, false},
		{Options{Mounted: true, Mode: mountmode.Disposable}, "full_page_writes = off\n", "off", false, false},
	} {
		r := newConfReader([]ConfigFile{{Path: autoConf, Content: []byte(c.auto)}})
		r.load()
		b := &builder{o: c.options}
		r.apply(b.crashSafety(r))
		got, notes := Settings([]ConfigFile{*r.files[autoConf]})[fullPageWrites], strings.Join(r.notes, "\n")
		if got != c.want || strings.Contains(notes, fullPageWrites) != c.notedWrites || strings.Contains(notes, "fsync") != c.notedSync {
			t.Errorf("mounted %t, in place %t, %q: got %q, with the notes %q", c.options.Mounted, c.options.InPlace, c.auto, got, notes)
		}
	}
}
