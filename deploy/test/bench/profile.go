package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"time"
)

func (n *served) httpAddress() string { return fmt.Sprintf("127.0.0.1:%d", n.http.Number) }

// httpArgs are the arguments with which the node serves metrics, and profiles if they are wanted.
func (n *served) httpArgs() []string {
	args := []string{"--http", n.httpAddress()}
	if n.b.profiles != "" {
		args = append(args, "--pprof")
	}
	return args
}

// profile writes CPU profiles of the node until stop is called, if they are wanted. The duration of a profile must be
// known in advance, so there is a file for every two seconds; go tool pprof merges them.
func (n *served) profile(ctx context.Context, step string) (stop func()) {
	if n.b.profiles == "" {
		return func() {}
	}
	part := n.b.report.Parts[len(n.b.report.Parts)-1].Part
	return repeat(func() {
		name := fmt.Sprintf("%s-%s-%d.pprof", part, step, time.Now().UnixMilli())
		if err := n.saveProfile(ctx, filepath.Join(n.b.profiles, name)); err != nil {
			progress("profile %s: %v", name, err)
			time.Sleep(time.Second)
		}
	})
}

func (n *served) saveProfile(ctx context.Context, path string) error {
	body, err := n.get(ctx, "/debug/pprof/profile?seconds=2")
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	return os.WriteFile(path, body, 0o644)
}

// get returns what the node serves at a path of its HTTP port.
func (n *served) get(ctx context.Context, path string) ([]byte, error) {
	return httpGet(ctx, "http://"+n.httpAddress()+path)
}

// httpGet returns the body at a URL, and fails unless the status is 200.
func httpGet(ctx context.Context, url string) ([]byte, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return nil, errors.New(response.Status)
	}
	return io.ReadAll(response.Body)
}
