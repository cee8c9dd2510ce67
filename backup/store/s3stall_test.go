package store

import (
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	smithyhttp "github.com/aws/smithy-go/transport/http"
)

type slowReader struct {
	io.Reader
	pause time.Duration
}

func (r slowReader) Read(p []byte) (int, error) {
	<-time.After(r.pause)
	return iotest.OneByteReader(r.Reader).Read(p)
}

// The service needs almost the limit for each byte, and the caller needs far more.
func TestSlownessIsNoStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const service, caller = 59 * time.Second, time.Hour
		c := stallClient{limit: time.Minute, HTTPClient: smithyhttp.ClientDoFunc(func(r *http.Request) (*http.Response, error) {
			b, err := io.ReadAll(slowReader{r.Body, service})
			return &http.Response{Request: r, Body: io.NopCloser(slowReader{strings.NewReader(string(b)), service})}, err
		})}
		resp, err := c.Do(&http.Request{Body: io.NopCloser(slowReader{strings.NewReader("body"), caller})})
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		b, err := io.ReadAll(slowReader{resp.Body, caller})
		if aborted := resp.Request.Context().Err(); string(b) != "body" || err != nil || aborted != nil {
			t.Errorf("got %q, %v; aborted: %v", b, err, aborted)
		}
	})
}
