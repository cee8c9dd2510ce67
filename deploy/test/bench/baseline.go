package main

// This file provides the binary of an earlier release, and one under test that can be compared with it.

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// baselineRelease is the release that the part miss compares with.
const baselineRelease = "0.6"

// baselineBinary returns the path of the baseline's binary, which is built if the cache lacks it.
func (b *bench) baselineBinary(ctx context.Context) (string, error) {
	if b.beside != "" {
		return b.beside, nil
	}
	script := filepath.Join(git(ctx, "rev-parse", "--show-toplevel"), "deploy/test/package/before.sh")
	cmd := exec.CommandContext(ctx, script, baselineRelease)
	cmd.Stderr = os.Stderr
	path, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w", cmd, err)
	}
	return strings.TrimSpace(string(path)), nil
}

func (b *bench) baselineName() string {
	if b.beside != "" {
		return filepath.Base(b.beside)
	}
	return "release " + baselineRelease
}

// comparableBinaries returns the binary under test and the baseline's, of which both or neither are built with a
// profile. Earlier releases are built without one, so the checkout may have to be built again.
func (b *bench) comparableBinaries(ctx context.Context) (ours, old string, err error) {
	cached, err := b.baselineBinary(ctx)
	if err != nil {
		return "", "", err
	}
	if old, err = b.install(ctx, "everpage-baseline", cached); err != nil {
		return "", "", err
	}
	if builtWithoutProfile(b.everpage) == builtWithoutProfile(old) {
		return b.everpage, old, nil
	}
	if !b.ofCheckout || !builtWithoutProfile(old) {
		return "", "", fmt.Errorf("only one of %s and the binary under test is built with a profile; see -binary and -beside", b.baselineName())
	}
	b.report.Parts[len(b.report.Parts)-1].Run.WithoutProfile = true
	ours, err = b.install(ctx, "everpage-plain", "", "-pgo=off")
	return ours, old, err
}
