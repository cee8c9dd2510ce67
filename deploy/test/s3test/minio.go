package s3test

import (
	"context"
	"crypto/sha256"
	"encoding/xml"
	"fmt"
	"net/http"
	"net/url"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"everpage/deploy/test/pgtest"
)

// MinIO is a server that enforces IAM policies.
type MinIO struct {
	Endpoint string
	Admin    aws.Credentials
}

const minioRegion = "us-east-1"

// NewMinIO starts a server that ends with the test. It takes a moment to accept requests.
func NewMinIO(tb pgtest.TB, dir string) *MinIO {
	tb.Helper()
	pgtest.NeedsServer(tb)
	binary, err := FetchMinIO(tb.Context())
	if err != nil {
		tb.Fatalf("%v", err)
	}
	port, err := pgtest.HoldPort("127.0.0.1")
	if err != nil {
		tb.Fatalf("%v", err)
	}
	address := fmt.Sprintf("127.0.0.1:%d", port.Number)
	cmd := exec.Command(binary, "server", "--quiet", "--address", address, filepath.Join(dir, "data"))
	cmd.Env = []string{"HOME=" + dir, "MINIO_ROOT_USER=" + AccessKey, "MINIO_ROOT_PASSWORD=" + SecretKey, "MINIO_UPDATE=off", "MINIO_BROWSER=off"}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	done := make(chan struct{})
	err = pgtest.StartChild(cmd, syscall.SIGKILL, func() {
		_ = cmd.Wait() // it is killed
		close(done)
	})
	if err != nil {
		tb.Fatalf("start MinIO: %v", err)
	}
	tb.Cleanup(func() {
		cmd.Process.Kill()
		<-done
		port.Release()
	})
	return &MinIO{Endpoint: "http://" + address, Admin: aws.Credentials{AccessKeyID: AccessKey, SecretAccessKey: SecretKey}}
}

// Client returns a client that uses the given keys.
func (m *MinIO) Client(keys aws.Credentials) *s3.Client {
	provide := func(context.Context) (aws.Credentials, error) { return keys, nil }
	return s3.New(s3.Options{BaseEndpoint: &m.Endpoint, Region: minioRegion, UsePathStyle: true, Credentials: aws.CredentialsProviderFunc(provide)})
}

// KeysFor returns temporary keys that may do only what a policy allows.
func (m *MinIO) KeysFor(ctx context.Context, policy string) (aws.Credentials, error) {
	form := url.Values{"Action": {"AssumeRole"}, "Version": {"2011-06-15"}, "Policy": {policy}}.Encode()
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, m.Endpoint+"/", strings.NewReader(form))
	if err != nil {
		return aws.Credentials{}, err
	}
	request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	hash := fmt.Sprintf("%x", sha256.Sum256([]byte(form)))
	if err := v4.NewSigner().SignHTTP(ctx, m.Admin, request, hash, "sts", minioRegion, time.Now()); err != nil {
		return aws.Credentials{}, err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return aws.Credentials{}, err
	}
	defer response.Body.Close()
	var answer struct {
		ID      string `xml:"AssumeRoleResult>Credentials>AccessKeyId"`
		Secret  string `xml:"AssumeRoleResult>Credentials>SecretAccessKey"`
		Token   string `xml:"AssumeRoleResult>Credentials>SessionToken"`
		Refusal string `xml:"Error>Message"`
	}
	if err := xml.NewDecoder(response.Body).Decode(&answer); err != nil {
		return aws.Credentials{}, err
	}
	if answer.ID == "" {
		return aws.Credentials{}, fmt.Errorf("MinIO answered %s: %s", response.Status, answer.Refusal)
	}
	return aws.Credentials{AccessKeyID: answer.ID, SecretAccessKey: answer.Secret, SessionToken: answer.Token}, nil
}
