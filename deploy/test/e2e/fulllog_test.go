package e2e

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"everpage/deploy/test/nodetest"
	"everpage/pageapi"
)

// TestClusterLogOnAFullDisk_Slow: a node grants leases from the space that it has reserved, and then names the disk.
func TestClusterLogOnAFullDisk_Slow(t *testing.T) {
	t.Parallel()
	data := filepath.Join(t.TempDir(), "node")
	dir := filepath.Join(data, "cluster")
	smallDisk(t, dir, 16<<20)
	s, n := newPrimary(t), nodetest.New(t, nodetest.Config{Binary: everpage, Data: data})
	attach(t, n, s)
	c, lease := newClient(t, n), pageapi.Lease{Pos: pageapi.Position{LSN: caughtUp(t, n, s)}, Holder: strings.Repeat("x", 200)}
	free := fill(t, dir, 0)
	lease, err := c.Lease(t.Context(), lease, time.Hour)
	renewals := 0
	for ; err == nil; renewals++ {
		_, err = c.Lease(t.Context(), lease, time.Hour)
	}
	if renewals < 500 || !strings.Contains(err.Error(), "the disk of "+dir) || strings.Contains(err.Error(), "leader") {
		t.Errorf("after %d renewals: %v", renewals, err)
	}
	free()
	eventually(t, "the lease is renewed again", func() (bool, string) {
		_, err := c.Lease(t.Context(), lease, time.Hour)
		return err == nil, fmt.Sprint(err)
	})
}
