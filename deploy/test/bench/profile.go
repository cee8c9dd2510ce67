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

// profileArgs are the arguments with which the node serves profiles, if they are wanted.
func (n *served) profileArgs() []string {
	if n.http == nil {
		return nil
	}
	return []string{"--pprof", "--http", fmt.Sprintf("127.0.0.1:%d", n.http.Number)}
}

// profile writes CPU profiles of the node until stop is called, if they are wanted. The duration of a profile must be
// known in advance, so there is a file for every two seconds; go tool pprof merges them.
func (n *served) profile(ctx context.Context, step string) (stop func()) {
	if n.http == nil {
		return func() {}
	}
	part := n.b.report.Parts[len(n.b.report.Parts)-1].Part
	return repeat(func() {
		name := fmt.Sprintf("%s-%s-%d.pprof", part, step, time.Now().UnixMilli())
		if err := download(ctx, fmt.Sprintf("http://127.0.0.1:%d/debug/pprof/profile?seconds=2", n.http.Number), filepath.Join(n.b.profiles, name)); err != nil {
			progress("profile %s: %v", name, err)
			time.Sleep(time.Second)
		}
	})
}

func download(ctx context.Context, url, path string) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		return err
	}
	if response.StatusCode != http.StatusOK {
		return errors.New(response.Status)
	}
	return errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, body, 0o644))
}
