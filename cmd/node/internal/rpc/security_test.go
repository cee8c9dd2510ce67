package rpc

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"everpage/cluster/command"
	"everpage/cluster/link"
	"everpage/cmd/node/internal/clocks"
	"everpage/cmd/node/internal/peer"
)

func TestRevocationOutlastsAClockJump(t *testing.T) {
	c := startCluster(t, peer.New(&link.Dialer{}))

	// The journal was saved at the true time, and the clock is now a year ahead of that.
	trueTime := time.Now().AddDate(-1, 0, 0)
	text, err := json.Marshal(struct{ Wall time.Time }{trueTime})
	must(t, err)
	path := filepath.Join(t.TempDir(), "journal")
	must(t, os.WriteFile(path, text, 0o600))
	n := &Services{cluster: c, opt: Options{Journal: clocks.OpenJournal(path)}}

	expired := command.Certificate{Serial: "1", Expires: trueTime.AddDate(0, 0, -1).Unix()}
	revoked := command.Certificate{Serial: "2", Expires: trueTime.AddDate(0, 0, 1).Unix(), Revoked: true}
	issued := command.Certificate{Serial: "3", Expires: trueTime.AddDate(2, 0, 0).Unix()}
	for _, certificate := range []command.Certificate{expired, revoked, issued} {
		must(t, n.recordCertificate(t.Context(), certificate))
	}
	got, want := c.State().Security.Certificates, []command.Certificate{revoked, issued}
	if !slices.Equal(got, want) {
		t.Errorf("got the records %+v, want %+v", got, want)
	}
}
