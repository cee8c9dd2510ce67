package node

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"everpage/wal/disk"
)

// lockData takes the data directory for this process. The caller closes the file when all that lies in it is closed.
func lockData(dir string) (*os.File, error) {
	path := filepath.Join(dir, "LOCK")
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		who, _ := os.ReadFile(path)
		f.Close()
		if errors.Is(err, syscall.EWOULDBLOCK) {
			pid := cmp.Or(strings.TrimSpace(string(who)), "(unknown)")
			return nil, fmt.Errorf("%s is in use by another server: process %s has it open", dir, pid)
		}
		return nil, fmt.Errorf("lock %s: %w", path, err)
	}
	if err := f.Truncate(0); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	_, err = fmt.Fprintf(f, "%d\n", os.Getpid())
	if err != nil && !disk.IsFull(err) { // the ID serves only the message above
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// placeOf identifies a lock file among those of all machines, until the next reboot. A copy of the file has another
// place. If the system does not tell, the place is random, which only makes the node take its predecessor for a stranger.
func placeOf(lock *os.File) string {
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return rand.Text()
	}
	var file syscall.Stat_t
	if err := syscall.Fstat(int(lock.Fd()), &file); err != nil {
		return rand.Text()
	}
	return fmt.Sprintf("boot %s, device %d, inode %d", strings.TrimSpace(string(boot)), file.Dev, file.Ino)
}
