package mountserver

import (
	"crypto/x509"
	"fmt"
	"slices"
	"strings"
	"time"

	"everpage/cluster/mountmode"
	"everpage/cluster/pki"
	"everpage/cmd/internal/advice"
	"everpage/cmd/internal/hint"
	"everpage/pageapi"
)

// This file has the failures that a mount finds by looking at itself.

// corruptionProblem is empty unless local pages fail their checksums.
func (s *server) corruptionProblem(m pageapi.Mount) string {
	corruption := s.dir.Corruption()
	if corruption == "" {
		return ""
	}
	remedy := "create it again"
	if m.Role == pageapi.MountPrimary {
		setup := advice.Setup{Limit: m.LimitBytes, Managed: s.dir.Mode() == mountmode.Disposable}
		remedy = advice.For(advice.Facts{OnlyNodes: true, OnlyServer: m.Mismatch != ""}, setup)
	}
	if source := s.Origin.Source; source != pageapi.DefaultSource {
		remedy = hint.For(source, remedy)
	}
	return fmt.Sprintf("%s; check the disk. The nodes have a good copy: %s", corruption, remedy)
}

// certificateWarning is how long before its expiry a certificate is reported, unless it has most of its life ahead.
const certificateWarning = 21 * 24 * time.Hour

// certificateProblem is empty unless the mount's certificate is about to expire. Open connections outlast that, and once
// they end, the mount can report nothing. So it must be the last thing that the nodes have heard.
func (s *server) certificateProblem() string {
	if s.Certificate == nil {
		return ""
	}
	return expiryProblem(s.Certificate(), s.CertificateFile, time.Now())
}

func expiryProblem(c *x509.Certificate, file string, now time.Time) string {
	if c == nil || c.NotAfter.Sub(now) > min(certificateWarning, c.NotAfter.Sub(c.NotBefore)/4) {
		return ""
	}
	remedy := "replace that file"
	if who := pki.IdentityOf(c); who.Role != pki.Nobody {
		command := fmt.Sprintf("everpage cert issue %s --role %s", hint.Quote(who.Name), who.Role)
		for _, source := range who.Sources {
			command += " --source " + source
		}
		remedy += " with a new one from: " + command
	}
	return fmt.Sprintf("its certificate %s is valid only until %s, after which it cannot connect to the nodes; %s",
		file, c.NotAfter.UTC().Format(time.RFC3339), remedy)
}

// joinProblems omits the empty ones.
func joinProblems(problems ...string) string {
	problems = slices.DeleteFunc(problems, func(problem string) bool { return problem == "" })
	return strings.Join(problems, ". Also, ")
}
