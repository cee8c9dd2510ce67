package socket

import (
	"errors"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestDialFollowsNoLink(t *testing.T) {
	t.Chdir(t.TempDir())
	l, err := net.Listen("unix", "socket")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if err := errors.Join(os.Symlink("socket", "link"), os.Symlink(".", "home"), os.WriteFile("file", nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	conn, err := Dial(t.Context(), filepath.Join("home", "socket"))
	if err != nil {
		t.Fatal(err)
	}
	conn.Close()
	for _, name := range []string{"link", "file"} {
		if _, err := Dial(t.Context(), name); err == nil || !strings.Contains(err.Error(), "not a socket") {
			t.Errorf("%s: %v", name, err)
		}
	}
	if _, err := Dial(t.Context(), "absent"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("an absent socket: %v", err)
	}
}
