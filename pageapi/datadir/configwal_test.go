package datadir

import "testing"

func TestWALKeepSizeFollowsTheLimit(t *testing.T) {
	const (
		marked    = walKeepMarker + " = '512MB'\nwal_keep_size = '512MB'\n"
		commented = "# Set by Everpage: " + walKeepReason + ".\nwal_keep_size = '1GB'\n"
	)
	primary := Options{InPlace: true, WALKeepSize: 128 << 20}
	standby := Options{Standby: &Standby{}, WALKeepSize: 128 << 20}
	for _, c := range []struct {
		name    string
		options Options
		auto    string
		want    string
	}{
		{"unset", primary, "", "128MB"},
		{"user's", primary, "wal_keep_size = '1GB'\n", "1GB"},
		{"earlier restore's", primary, marked, "128MB"},
		{"release 0.6's", primary, commented, "128MB"},
		{"changed after a restore", primary, marked + "wal_keep_size = '64MB'\n", "64MB"},
		{"no limit any more", Options{InPlace: true}, marked, "1GB"},
		{"standby of a restore", standby, marked, "128MB"},
		{"other standby", standby, "", ""},
	} {
		r := newConfReader([]ConfigFile{{Path: autoConf, Content: []byte(c.auto)}})
		r.load()
		b := &builder{o: c.options}
		r.apply(b.keepWAL(r))
		written := Settings([]ConfigFile{*r.files[autoConf]})[walKeepSize]
		if planned := r.settings[walKeepSize]; written != c.want || planned != c.want {
			t.Errorf("%s: wrote %q and planned %q, want %q", c.name, written, planned, c.want)
		}
	}
}
