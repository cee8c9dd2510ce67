package main

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"time"

	"everpage/deploy/test/s3test"
)

// farStore is an S3 server with one bucket, behind an HTTPS proxy that delays each request.
type farStore struct {
	server      *s3test.Server
	proxy       *s3test.Proxy
	stopProxy   func()
	front       *httptest.Server
	certificate string // file
}

const (
	farBucket  = "backups"
	farLatency = 50 * time.Millisecond
)

// start starts the servers. The caller calls stop in any case.
func (s *farStore) start(ctx context.Context, dir string) (err error) {
	s.server, err = s3test.Start(ctx, dir)
	if err != nil {
		return err
	}
	if err := s.server.Bucket(farBucket); err != nil {
		return err
	}
	s.proxy, s.stopProxy, err = s3test.StartProxy(s.server)
	if err != nil {
		return err
	}
	s.cutEvery(0)
	s.certificate = filepath.Join(dir, "certificate.pem")
	s.front, err = s.proxy.StartTLS(s.certificate)
	return err
}

func (s *farStore) stop() {
	if s.front != nil {
		s.front.CloseClientConnections()
		s.front.Close()
	}
	if s.stopProxy != nil {
		s.stopProxy()
	}
	if s.server != nil {
		s.server.Kill()
	}
}

// cutEvery ends each nth download or listing halfway from now on, or none if n is 0.
func (s *farStore) cutEvery(n int) {
	downloads := 0
	s.proxy.Decide(func(r *http.Request) s3test.Fault {
		fault := s3test.Fault{Delay: farLatency}
		if n > 0 && r.Method == http.MethodGet {
			downloads++
			fault.Truncate = downloads%n == 0
		}
		return fault
	})
}

func (s *farStore) url(prefix string) string {
	return fmt.Sprintf("s3://%s/%s?endpoint=%s&region=us-east-1", farBucket, prefix, s.front.URL)
}

func (s *farStore) env() []string { return append(s.server.Env(), "AWS_CA_BUNDLE="+s.certificate) }

// adopt moves a repository of pgBackRest into the bucket. Its restores then use a number of processes, for WAL too.
func (s *farStore) adopt(p *pgBackRest, jobs int) error {
	if err := os.Rename(filepath.Join(p.dir, "repo"), s.server.Path(farBucket, "repo")); err != nil {
		return err
	}
	host, port, err := net.SplitHostPort(s.front.Listener.Addr().String())
	if err != nil {
		return err
	}
	return p.configure(fmt.Sprintf(`repo1-type=s3
repo1-path=/repo
repo1-s3-bucket=%s
repo1-s3-endpoint=%s
repo1-storage-port=%s
repo1-storage-verify-tls=n
repo1-s3-uri-style=path
repo1-s3-region=us-east-1
repo1-s3-key=%s
repo1-s3-key-secret=%s
process-max=%d
archive-async=y
archive-get-queue-max=1GiB
`, farBucket, host, port, s3test.AccessKey, s3test.SecretKey, jobs))
}
