package clone

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestOwnWALKeepSizeFitsEveryLimit(t *testing.T) {
	for limit, maxWAL := range map[int64]int64{96 << 20: 8 << 20, 1 << 30: 192 << 20, 100 << 30: 1 << 30} {
		if err := (walSizes{max: maxWAL, keep: WALKeepSize(limit)}).checkLimit(limit); err != nil {
			t.Error(err)
		}
	}
	says(t, walSizes{max: 192 << 20, keep: 1 << 30}.checkLimit(1<<30), "SET wal_keep_size = '128MB'")
}

func TestPresentSettings(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{
		"postgresql.conf":      "a = 1\ninclude 'base.conf'\ninclude_if_exists 'none'\n",
		"base.conf":            "a = 2\nb = 2\n",
		"postgresql.auto.conf": "b = '3'\nc = 3\n",
		"postmaster.opts":      `postgres "-c" "c=4" "--wal-keep-size=5"`,
	} {
		must(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	s, err := presentSettings(dir)
	if err != nil || s["a"]+s["b"]+s["c"]+s["wal_keep_size"] != "2345" {
		t.Errorf("got %v, %v", s, err)
	}
}

func TestResizeRefusals(t *testing.T) {
	h, c := storeRestore(t)
	expired, cancel := context.WithCancel(t.Context())
	cancel()
	says(t, h.checkResize(expired, c, 1<<30, 0, io.Discard), "does not respond")
	says(t, c.checkRoomForAll(MountStatus{RemoteBytes: 1 << 60}, walSizes{}), "not enough disk space for all pages")
	says(t, c.checkRoomForLimit(MountStatus{}, 1<<60), "not enough disk space")
	if err := c.checkRoomForLimit(MountStatus{UsedBytes: 1 << 60}, 1<<60); err != nil {
		t.Errorf("the space in use does not count: %v", err)
	}
}

func TestRaiseOnlyWarnsOfWALSettings(t *testing.T) {
	h, c := storeRestore(t)
	for _, name := range []string{"postgresql.conf", "postgresql.auto.conf"} {
		must(t, os.WriteFile(filepath.Join(OverlayOf(c.Dir), name), []byte("max_wal_size = 1GB\n"), 0o600))
	}
	must(t, (MountStatus{LimitBytes: 96 << 20}).Write(h.data(c.Name)))
	var warnings strings.Builder
	err := h.checkResize(t.Context(), c, 96<<20, 200<<20, &warnings)
	if err != nil || !strings.Contains(warnings.String(), "max_wal_size = '34MB'; SELECT") {
		t.Errorf("got %v, with the warnings %q", err, warnings.String())
	}
	says(t, h.checkResize(t.Context(), c, 96<<20, 90<<20, &warnings), "too small")
}

func TestWALSettingsAreMadeToFit(t *testing.T) {
	const segment = 16 << 20
	for _, c := range []struct {
		limit           int64
		max, keep, want string
	}{
		{5 << 30, "1GB", "1GB", ""},
		{400 << 20, "1GB", "50MB", "max_wal_size=84MB "},
		{400 << 20, "32MB", "200MB", ""},
		{400 << 20, "32MB", "1GB", "wal_keep_size=50MB "},
		{LeastDisk(segment), "1GB", "1GB", "max_wal_size=32MB wal_keep_size=24MB "},
	} {
		settings := map[string]string{"max_wal_size": c.max, "wal_keep_size": c.keep}
		got := ""
		for _, o := range FitWAL(c.limit, segment, settings) {
			got += o.Name + "=" + o.Value + " "
			settings[o.Name] = o.Value
		}
		if err := walSizesOf(settings).checkLimit(c.limit); got != c.want || err != nil {
			t.Errorf("%+v: got %q and error %v", c, got, err)
		}
	}
	if got := FitWAL(LeastDisk(segment)-1, segment, nil); got != nil {
		t.Errorf("no server starts with %v", got)
	}
}
