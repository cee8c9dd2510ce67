package sandbox

import (
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
)

func TestView(t *testing.T) {
	dir, err := filepath.EvalSymlinks(t.TempDir())
	at := func(name string) string { return filepath.Join(dir, name) }
	for _, name := range []string{"lib/sub", "lib/clones/own", "lib/clones/check", "lib-other", "unseen"} {
		err = errors.Join(err, os.MkdirAll(at(name), 0o700))
	}
	if err := errors.Join(err, os.Symlink("lib/sub/..", at("link")), os.Symlink(at("unseen"), at("lib/clones/own/escape")), os.Symlink("loop", at("loop"))); err != nil {
		t.Fatal(err)
	}
	s := Spec{
		Read: []string{at("lib/sub"), at("link"), at("lib-other"), at("absent"), at("loop")}, Hide: []string{at("lib/clones"), at("unseen")},
		Sockets: at("lib/clones/check"),
		Write:   []string{at("lib/clones/own"), at("lib/clones/check")}, Rename: map[string]string{at("lib/clones/check"): at("lib/clones/socket")},
	}
	v, err := s.view()
	v.places = slices.DeleteFunc(v.places, func(p place) bool { return slices.Contains(devices, p.to) })
	want := view{sockets: at("lib/clones/socket"), links: map[string]string{at("link"): "lib/sub/.."}, places: []place{
		{at("lib"), at("lib"), readable}, {at("lib-other"), at("lib-other"), readable}, {at("lib/clones"), at("lib/clones"), hidden},
		{at("lib/clones/own"), at("lib/clones/own"), writable}, {at("lib/clones/check"), at("lib/clones/socket"), writable},
	}}
	if err != nil || !reflect.DeepEqual(v, want) {
		t.Errorf("%+v, want %+v; error: %v", v, want, err)
	}
	s.Read = append(s.Read, at("lib/clones/own/escape"))
	if _, err := s.view(); err == nil || !strings.Contains(err.Error(), "which the server can change") {
		t.Errorf("a path through the server's own link: %v", err)
	}
}

func TestBeyondNamespaces(t *testing.T) {
	s := Spec{Network: true}
	for abi, want := range map[int][]string{1: {abstractSockets, linkedSockets}, 2: {abstractSockets}, 6: nil} {
		if got := s.beyondNamespaces(abi); !slices.Equal(got, want) {
			t.Errorf("ABI %d: %q, want %q", abi, got, want)
		}
	}
}

func TestBeyondLandlock(t *testing.T) {
	for text, since := range map[string]int{"all files": 3, "symbolic link": 3, "signals": 6, "abstract": 6, "sockets in the file system": 9, "shared memory": 99} {
		for abi := range 12 {
			if listed := strings.Contains(strings.Join(beyondLandlock(abi, true), ";"), text); listed != (abi < since) {
				t.Errorf("ABI %d: %q is listed: %t", abi, text, listed)
			}
		}
	}
}
