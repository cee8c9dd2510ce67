package restore

import (
	"testing"

	"everpage/pageapi/datadir"
)

func TestRestoreWarnsOfItsConfiguration(t *testing.T) {
	r := &Restore{}
	rules := []datadir.ConfigFile{{Path: "pg_hba.conf"}}
	for want, c := range []*datadir.Cluster{
		{Files: rules, FilesKnown: datadir.AllFilesKnown},
		{Files: rules, FilesKnown: datadir.LastFilesKnown},
		{FilesKnown: datadir.LastFilesKnown},
	} {
		if got := r.configurationWarnings(c); len(got) != want {
			t.Errorf("%q, want %d warnings", got, want)
		}
	}
}
