package main

import (
	"os"
	"regexp"
	"testing"
)

// What starts a node in a package or a container uses flags that there are.
func TestDeploymentsUseKnownFlags(t *testing.T) {
	for path, flag := range map[string]string{
		"../../deploy/systemd/everpage.yaml":    `(?m)^#?([a-z-]+): `,
		"../../deploy/systemd/everpage.service": ` --([a-z-]+)`,
		"../../deploy/kubernetes/everpage.yaml": `(?m)^ +- --([a-z-]+)=`,
		"../../deploy/compose/compose.yaml":     `(?m)^[ #]+- --([a-z-]+)=`,
		"../../deploy/Dockerfile":               `"--([a-z-]+)"`,
	} {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		found := regexp.MustCompile(flag).FindAllStringSubmatch(string(text), -1)
		if len(found) == 0 {
			t.Errorf("%s has no flags", path)
		}
		for _, f := range found {
			if !knownFlag(newRoot(), f[1]) {
				t.Errorf("%s uses --%s, which there is not", path, f[1])
			}
		}
	}
}
