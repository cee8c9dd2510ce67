//go:build linux

package fusefs

import (
	"errors"
	"fmt"
	"strings"

	"golang.org/x/sys/unix"
)

// SELinux gives all files of a FUSE mount the type fusefs_t, to which a confined PostgreSQL has no access. So a mount gets
// the label of its mount point. That requires root, since fusermount3 refuses the option.

// selinuxLabel returns the label of a directory, or "" if it has none.
func selinuxLabel(dir string) string {
	label := make([]byte, 4096)
	n, err := unix.Getxattr(dir, "security.selinux", label)
	if err != nil {
		return ""
	}
	return strings.TrimRight(string(label[:n]), "\x00")
}

// mountLabeled mounts with a label, or without it if that is refused: SELinux may be off although the directory has one,
// and the policy may forbid this process to relabel a file system, as in a container.
func mountLabeled(mount func(options string) error, options, label string) error {
	if label == "" || strings.Contains(label, `"`) {
		return mount(options)
	}
	err := mount(fmt.Sprintf(`%s,context="%s"`, options, label)) // its categories are separated by commas
	if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.EACCES) {
		return mount(options)
	}
	return err
}
