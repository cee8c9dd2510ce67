//go:build linux

package fusefs

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

func TestMountGetsTheLabelOfItsMountPoint(t *testing.T) {
	const label = "system_u:object_r:postgresql_db_t:s0:c1,c2"
	const plain, labeled = "fd=3", `fd=3,context="` + label + `"`
	for _, c := range []struct {
		label         string
		refusal, want error
		attempts      []string
	}{
		{"", nil, nil, []string{plain}},
		{`a",suid,b="`, nil, nil, []string{plain}},
		{label, nil, nil, []string{labeled}},
		{label, unix.EINVAL, nil, []string{labeled, plain}},
		{label, unix.EACCES, nil, []string{labeled, plain}},
		{label, unix.EPERM, unix.EPERM, []string{labeled}},
	} {
		var attempts []string
		mount := func(options string) error {
			attempts = append(attempts, options)
			if strings.Contains(options, "context") {
				return c.refusal
			}
			return nil
		}
		if err := mountLabeled(mount, plain, c.label); !errors.Is(err, c.want) || !slices.Equal(attempts, c.attempts) {
			t.Errorf("%q, refused with %v: got %q and %v", c.label, c.refusal, attempts, err)
		}
	}
}
