package objectstore

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"io"
	"log/slog"
	"os"
	"strings"
	"testing"

	"everpage/backup"
	"everpage/cluster/command"
)

func TestStoredFilesHaveNoPassword(t *testing.T) {
	var packed bytes.Buffer
	w := gzip.NewWriter(&packed)
	_, _ = io.WriteString(w, "work_mem = '9MB'\nprimary_conninfo = 'host=a password=hunter2'\n")
	_ = w.Close()
	versions := []command.FilesVersion{{Branch: 1, Files: []command.File{{Path: []byte("postgresql.conf"), Content: packed.Bytes()}}}}
	var cache storedFiles
	for range 2 { // the second result is cached
		encoded, err := cache.encode(versions)
		var stored []command.FilesVersion
		if err != nil || json.Unmarshal(encoded, &stored) != nil {
			t.Fatalf("%s, %v", encoded, err)
		}
		r, err := gzip.NewReader(bytes.NewReader(stored[0].Files[0].Content))
		if err != nil {
			t.Fatal(err)
		}
		if text, _ := io.ReadAll(r); bytes.Contains(text, []byte("hunter2")) || !bytes.Contains(text, []byte("work_mem = '9MB'")) {
			t.Errorf("the stored file is %q", text)
		}
	}
	if !bytes.Equal(versions[0].Files[0].Content, packed.Bytes()) {
		t.Error("the cluster's state was changed")
	}
}

func TestExposureIsReportedUntilThePasswordChanges(t *testing.T) {
	const conninfo = "host=primary password=hunter2"
	o := &Objects{
		opt:     Options{Log: slog.New(slog.DiscardHandler)},
		cluster: startCluster(t, conninfo),
		Backend: &Backend{shared: &shared{opt: BackendOptions{Data: t.TempDir()}}},
	}
	if err := o.recordExposure([]*backup.Root{{Conninfo: conninfo, Primary: "primary"}}); err != nil {
		t.Fatal(err)
	}
	if b, err := os.ReadFile(o.exposedPath()); err != nil || strings.Contains(string(b), "hunter2") {
		t.Errorf("the record of the exposure: %s, %v", b, err)
	}
	for _, step := range []struct {
		conninfo string
		exposed  bool
	}{{conninfo, true}, {"host=other password=hunter2", true}, {"host=other password=changed", false}} {
		attach(t, o.cluster, step.conninfo)
		if _, exposed := o.ExposedSecret(); exposed != step.exposed {
			t.Errorf("with %q: exposed is %t", step.conninfo, exposed)
		}
	}
}
