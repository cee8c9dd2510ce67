// Command readability reports what makes functions hard to read. It exempts those that an older source tree has, too,
// even if they have moved. docs/CONTRIBUTING.md describes the style.
//
//	go run ./deploy/test/readability OLD NEW
package main

import (
	"fmt"
	"io/fs"
	"os"
)

func main() {
	if len(os.Args) != 3 {
		fmt.Fprintln(os.Stderr, "usage: readability OLD NEW")
		os.Exit(2)
	}
	findings, err := compare(os.DirFS(os.Args[1]), os.DirFS(os.Args[2]))
	if err != nil {
		fmt.Fprintln(os.Stderr, "readability:", err)
		os.Exit(2)
	}
	for _, finding := range findings {
		fmt.Println(finding)
	}
	if len(findings) > 0 {
		os.Exit(1)
	}
}

// compare returns the findings in the functions of current that are new or changed since old.
func compare(old, current fs.FS) (findings []string, _ error) {
	exempt := map[string]bool{}
	err := eachFunction(old, func(f function) { exempt[f.fingerprint()] = true })
	if err != nil {
		return nil, err
	}
	err = eachFunction(current, func(f function) {
		if !exempt[f.fingerprint()] {
			findings = append(findings, f.check()...)
		}
	})
	return findings, err
}
