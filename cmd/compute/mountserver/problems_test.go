package mountserver

import (
	"strings"
	"testing"
	"time"

	"everpage/cluster/pki"
)

func TestExpiryIsReportedInTime(t *testing.T) {
	const day = 24 * time.Hour
	issued := time.Now()
	secrets, err := pki.NewSecrets("c", issued)
	must(t, err)
	key, _, err := pki.NewKey()
	must(t, err)
	for _, c := range []struct {
		life, age time.Duration
		reported  bool
	}{
		{365 * day, 340 * day, false},
		{365 * day, 345 * day, true},
		{365 * day, 400 * day, true},
		{day, 16 * time.Hour, false},
		{day, 20 * time.Hour, true},
	} {
		certificate, err := secrets.Authorities[0].Issue(pki.Reader, "db 1", key.Public(), c.life, issued)
		must(t, err)
		got := expiryProblem(certificate, "client.pem", issued.Add(c.age))
		if strings.HasSuffix(got, "everpage cert issue 'db 1' --role reader") != c.reported {
			t.Errorf("after %s of %s: %q", c.age, c.life, got)
		}
	}
}
