package store

import (
	"context"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	smithyhttp "github.com/aws/smithy-go/transport/http"

	"everpage/wal/retry"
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

func TestSlowServiceIsRemembered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := stallClient{limit: time.Minute, HTTPClient: smithyhttp.ClientDoFunc(func(r *http.Request) (*http.Response, error) {
			return &http.Response{Body: http.NoBody}, retry.Sleep(r.Context(), 35*time.Second)
		})}
		conn := &connection{}
		for i, step := range []struct {
			idle   time.Duration
			stalls int
		}{{0, 1}, {slowMemory / 2, 0}, {slowMemory * 3 / 4, 0}, {slowMemory, 1}} {
			<-time.After(step.idle)
			op := &operation{conn: conn}
			r := new(http.Request).WithContext(context.WithValue(t.Context(), operationKey{}, op))
			_, err := c.Do(r)
			if err != nil {
				_, err = c.Do(r)
			}
			if err != nil || op.stalls != step.stalls {
				t.Errorf("request %d: %d stalls, want %d: %v", i, op.stalls, step.stalls, err)
			}
		}
	})
}
