package main

import (
	"os"
	"strings"
	"testing"

	"everpage/cmd/compute/clone"
)

func TestRemountPrintsNoTotalWithALimit(t *testing.T) {
	for limit, want := range map[int64]string{0: "for 147 MB of 147 MB\n", 96 << 20: "for 147 MB; its limit"} {
		var out strings.Builder
		err := mountedDirectory{State: directoryDependent, Total: 147 << 20, Limit: limit}.print(&out)
		if err != nil || !strings.Contains(out.String(), want) {
			t.Errorf("got %q, %v; want %q", out.String(), err, want)
		}
	}
}

func TestLeftoversExist(t *testing.T) {
	kept, dropped := t.TempDir(), t.TempDir()
	c := &clone.Clone{Dir: t.TempDir(), Tablespaces: []string{kept, dropped}}
	want := []string{clone.OverlayOf(c.Dir), kept + "/.everpage"}
	for _, dir := range want {
		if err := os.Mkdir(dir, 0o700); err != nil {
			t.Fatal(err)
		}
	}
	if got := leftovers(c); len(got) != len(want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
