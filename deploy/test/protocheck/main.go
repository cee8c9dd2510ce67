// Command protocheck checks that the .proto files give no number of a release another meaning, so that the programs of
// two releases never misread each other's messages. Anything may be added. Messages, enums and RPCs may be deleted, and
// so may fields and enum values if their numbers are reserved.
//
//	go run ./deploy/test/protocheck "$(deploy/test/package/before.sh --source 0.8)" .
package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

func main() {
	if len(os.Args) != 3 {
		fmt.Fprintln(os.Stderr, "usage: protocheck RELEASED_TREE NEW_TREE")
		os.Exit(2)
	}
	if err := run(os.Args[1], os.Args[2]); err != nil {
		fmt.Fprintln(os.Stderr, "protocheck:", err)
		os.Exit(1)
	}
}

func run(releasedTree, currentTree string) error {
	released, err := compile(filepath.Join(releasedTree, "pageapi", "pagepb"))
	if err != nil {
		return err
	}
	current, err := compile(filepath.Join(currentTree, "pageapi", "pagepb"))
	if err != nil {
		return err
	}
	if broken := compare(released, current); len(broken) > 0 {
		return fmt.Errorf("the release would misread these declarations:\n  %s", strings.Join(broken, "\n  "))
	}
	fmt.Printf("the protos agree with the release's %d messages and enums, and its %d RPCs\n", len(released.types), len(released.calls))
	return nil
}
