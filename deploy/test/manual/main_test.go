package manual

import (
	"flag"
	"os"
	"testing"

	"everpage/deploy/test/nodetest"
)

var binaryPath = flag.String("binary", "", "everpage binary to test (default: build one)")

// buildDir holds the binary, if a test has built it.
var buildDir string

func TestMain(m *testing.M) {
	m.Run()
	os.RemoveAll(buildDir)
}

// binary returns the everpage program under test, and builds it on first use. Call it before t.Parallel.
func binary(t *testing.T) string {
	t.Helper()
	var err error
	if *binaryPath == "" && buildDir == "" {
		buildDir, err = os.MkdirTemp("", "everpage-manual-")
	}
	if *binaryPath == "" && err == nil {
		*binaryPath, err = nodetest.Build(t.Context(), buildDir)
	}
	if err != nil {
		t.Fatal(err)
	}
	return *binaryPath
}
