package s3test

import (
	"encoding/pem"
	"io"
	"log"
	"net/http/httptest"
	"os"
)

// StartTLS offers the proxy over HTTPS too, and writes the certificate that clients must trust. The caller closes the server.
func (p *Proxy) StartTLS(certificateFile string) (*httptest.Server, error) {
	s := httptest.NewUnstartedServer(p.handler)
	s.Config.ErrorLog = log.New(io.Discard, "", 0) // clients abandon spare connections
	s.StartTLS()
	certificate := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw})
	if err := os.WriteFile(certificateFile, certificate, 0o644); err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}
