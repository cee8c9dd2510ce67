package store

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/ratelimit"
	"github.com/aws/aws-sdk-go-v2/aws/retry"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/smithy-go"
	"github.com/aws/smithy-go/logging"
	smithyhttp "github.com/aws/smithy-go/transport/http"

	"everpage/wal/disk"
)

// connection is an SDK client that is replaced when the bucket is in another region or the access keys are rotated.
type connection struct {
	opt       S3Options
	provider  Provider
	stalled   atomic.Int32 // unfinished operations that have stalled
	slowUntil atomic.Int64 // Unix time; see slowMemory
	hadKeys   atomic.Bool  // a request has succeeded

	issuerAwaySince atomic.Pointer[time.Time] // nil while keys can be renewed

	mu     sync.Mutex
	client *s3.Client
}

func connect(ctx context.Context, opt S3Options) (*connection, error) {
	cfg, err := loadConfig(ctx, opt)
	if err != nil {
		return nil, err
	}
	endpoint := cmp.Or(opt.Endpoint, aws.ToString(s3.NewFromConfig(cfg).Options().BaseEndpoint)) // or AWS_ENDPOINT_URL
	c := &connection{opt: opt, provider: cmp.Or(opt.Provider, providerAt(endpoint))}
	cfg.Region = cmp.Or(opt.Region, c.provider.region(endpoint), cfg.Region, "us-east-1")
	c.client = c.newClient(cfg)
	return c, nil
}

func loadConfig(ctx context.Context, opt S3Options) (aws.Config, error) {
	client, err := newClient(opt.CA)
	if err != nil {
		return aws.Config{}, err
	}
	load := []func(*config.LoadOptions) error{
		config.WithHTTPClient(client),
		config.WithRetryer(func() aws.Retryer {
			return retry.NewStandard(func(o *retry.StandardOptions) {
				o.MaxAttempts, o.MaxBackoff = opt.Attempts, opt.Backoff
				// No quota of retries over all requests: a store that is down for a minute must not make the minute after fail too.
				o.RateLimiter = ratelimit.None
				o.Retryables = append(o.Retryables, retry.IsErrorRetryableFunc(interrupted))
			})
		}),
	}
	if opt.Region != "" {
		load = append(load, config.WithRegion(opt.Region))
	}
	if opt.Profile != "" {
		load = append(load, config.WithSharedConfigProfile(opt.Profile))
	}
	cfg, err := config.LoadDefaultConfig(ctx, load...)
	if err != nil {
		return cfg, fmt.Errorf("store: S3 configuration: %w", err)
	}
	return cfg, nil
}

// interrupted makes the SDK also retry a request that stalled, whose response broke off, or whose keys could not be renewed.
func interrupted(err error) aws.Ternary {
	if keys, _ := errors.AsType[credentialsError](err); keys.renewal {
		return aws.TrueTernary
	}
	_, status := responseOf(err)
	if errors.Is(err, errStalled) || (status == http.StatusOK && errors.As(err, new(*smithy.DeserializationError))) {
		return aws.TrueTernary
	}
	return aws.UnknownTernary
}

func (c *connection) newClient(cfg aws.Config) *s3.Client {
	return s3.NewFromConfig(cfg, func(o *s3.Options) {
		o.HTTPClient = stallClient{o.HTTPClient, c.opt.Stall}
		o.Credentials = credentials{o.Credentials, c}
		o.APIOptions = append(o.APIOptions, c.trackOperation)
		o.Logger = logging.Nop{} // its warnings repeat errors, and bypass the node's log
		o.UsePathStyle = c.opt.PathStyle
		if c.opt.Endpoint != "" {
			o.BaseEndpoint = aws.String(c.opt.Endpoint)
		}
		o.HTTPSignerV4 = signer{o.HTTPSignerV4, c.provider}
		// We send and check our own where it counts; services that don't know a checksum must not fail for it.
		o.RequestChecksumCalculation = aws.RequestChecksumCalculationWhenRequired
		o.ResponseChecksumValidation = aws.ResponseChecksumValidationWhenRequired
		o.DisableLogOutputChecksumValidationSkipped = true
	})
}

// credentials marks the errors of the SDK's search for keys. That ends with a request to the machine's metadata service,
// whose failure would look like one of the object store.
type credentials struct {
	aws.CredentialsProvider
	conn *connection
}

type credentialsError struct {
	cause   error
	renewal bool // earlier keys have worked
}

func (e credentialsError) Error() string { return e.cause.Error() }

// issuerWait is how long a request waits for the issuer of keys that have expired. The SDK's few attempts would end within
// seconds, since each fails at once.
const issuerWait = time.Minute

// Retrieve implements aws.CredentialsProvider.
func (c credentials) Retrieve(ctx context.Context) (aws.Credentials, error) {
	keys, err := c.CredentialsProvider.Retrieve(ctx)
	for err != nil && c.conn.awaitIssuer(ctx) {
		keys, err = c.CredentialsProvider.Retrieve(ctx)
	}
	if err == nil {
		c.conn.issuerAwaySince.Store(nil)
	}
	if err != nil && ctx.Err() == nil {
		return keys, credentialsError{cause: err, renewal: c.conn.hadKeys.Load()}
	}
	return keys, err
}

// awaitIssuer pauses after a failed renewal, and reports whether to try again. Requests share the time of one outage, so that
// they fail quickly once it lasts.
func (c *connection) awaitIssuer(ctx context.Context) bool {
	if !c.hadKeys.Load() {
		return false
	}
	c.issuerAwaySince.CompareAndSwap(nil, new(time.Now()))
	if since := c.issuerAwaySince.Load(); since != nil && time.Since(*since) >= issuerWait {
		return false
	}
	select {
	case <-time.After(time.Second):
		return true
	case <-ctx.Done():
		return false
	}
}

// call makes a request, and repeats it if it failed for a wrong region or outdated keys that could be corrected.
func call[T any](ctx context.Context, c *connection, request func(*s3.Client) (T, error)) (T, error) {
	c.mu.Lock()
	client := c.client
	c.mu.Unlock()
	out, err := request(client)
	for range 2 { // once for each cause
		if err == nil || ctx.Err() != nil {
			break
		}
		if client = c.corrected(ctx, client, err); client == nil {
			break
		}
		c.mu.Lock()
		c.client = client
		c.mu.Unlock()
		out, err = request(client)
	}
	if err == nil {
		c.hadKeys.Store(true)
	}
	return out, err
}

// corrected returns a client that may succeed where old failed with err, or nil.
func (c *connection) corrected(ctx context.Context, old *s3.Client, err error) *s3.Client {
	was := old.Options()
	_, status := responseOf(err)
	region := was.Region
	if response, ok := errors.AsType[*smithyhttp.ResponseError](err); ok && (status == http.StatusMovedPermanently || status == http.StatusBadRequest) {
		region = cmp.Or(response.Response.Header.Get("X-Amz-Bucket-Region"), region)
	}
	var keys aws.Credentials
	if was.Credentials != nil {
		keys, _ = was.Credentials.Retrieve(ctx) // cached; empty if none were found
	}
	// An expired token is answered with 400.
	denied := !keys.HasKeys() || status == http.StatusBadRequest || status == http.StatusUnauthorized || status == http.StatusForbidden
	if region == was.Region && !denied {
		return nil
	}
	cfg, err := loadConfig(ctx, c.opt)
	if err != nil || cfg.Credentials == nil {
		return nil // the file is being rewritten
	}
	fresh, err := cfg.Credentials.Retrieve(ctx)
	rotated := fresh.AccessKeyID != keys.AccessKeyID || fresh.SecretAccessKey != keys.SecretAccessKey || fresh.SessionToken != keys.SessionToken
	if err != nil || region == was.Region && !rotated {
		return nil
	}
	cfg.Region = region
	return c.newClient(cfg)
}

// bounds limit how long a silent service is waited for, not how long a large body takes.
func bounds(t *http.Transport) {
	t.DialContext = (&net.Dialer{Timeout: 5 * time.Second, KeepAlive: 30 * time.Second}).DialContext
	t.TLSHandshakeTimeout = 10 * time.Second
	t.ResponseHeaderTimeout = 60 * time.Second // for requests for credentials, which bypass stallClient
	t.MaxIdleConns = 256                       // each job of a restore keeps its connection
	t.MaxIdleConnsPerHost = t.MaxIdleConns
	t.DisableCompression = true
}

// newClient makes a client whose transport others can add to: AWS_CA_BUNDLE does.
func newClient(ca string) (*awshttp.BuildableClient, error) {
	c := awshttp.NewBuildableClient().WithTransportOptions(bounds)
	if ca == "" {
		return c, nil
	}
	pool, err := readCA(ca)
	if err != nil {
		return nil, err
	}
	return c.WithTransportOptions(func(t *http.Transport) { t.TLSClientConfig = &tls.Config{RootCAs: pool, MinVersion: tls.VersionTLS12} }), nil
}

// readCA reads certificates to trust, beside the system's own.
func readCA(path string) (*x509.CertPool, error) {
	pem, err := disk.ReadInput(path)
	if err != nil {
		return nil, fmt.Errorf("store: certificates: %w", err)
	}
	pool, err := x509.SystemCertPool()
	if err != nil {
		pool = x509.NewCertPool()
	}
	if !pool.AppendCertsFromPEM(disk.Text(pem)) {
		return nil, fmt.Errorf("store: %s contains no PEM certificate", path)
	}
	return pool, nil
}
