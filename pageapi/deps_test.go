package pageapi

import (
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// A program that imports the client with the tag everpage_client compiles these modules and no others: in particular
// neither Pebble nor Sentry.
func TestClientDependencies(t *testing.T) {
	allowed := []string{
		"everpage", "github.com/cespare/xxhash/v2", "github.com/google/renameio/v2",
		"github.com/klauspost/compress", "github.com/pierrec/lz4/v4",
		"golang.org/x/net", "golang.org/x/sync", "golang.org/x/sys", "golang.org/x/text", "golang.org/x/time",
		"google.golang.org/genproto/googleapis/rpc", "google.golang.org/grpc", "google.golang.org/protobuf",
	}
	cmd := exec.CommandContext(t.Context(), "go", "list", "-tags", "everpage_client", "-deps", "-f", "{{with .Module}}{{.Path}}{{end}}", ".")
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	modules := slices.Compact(slices.Sorted(strings.FieldsSeq(string(out))))
	if err != nil || !slices.Contains(modules, "google.golang.org/grpc") {
		t.Fatalf("go list: %v\n%s%s", err, out, &stderr)
	}
	for _, module := range modules {
		if !slices.Contains(allowed, module) {
			t.Errorf("the client depends on %s", module)
		}
	}
}
