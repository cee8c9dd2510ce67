package main

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/spf13/pflag"

	"everpage/wal/disk"
)

// storeCredentials is the value of --store-credentials-file.
type storeCredentials struct{ file string }

func (c *storeCredentials) flag(f *pflag.FlagSet) {
	f.StringVar(&c.file, "store-credentials-file", "", "`file` with the access keys of the object store, in the format of ~/.aws/credentials")
}

var (
	anyProfile     = regexp.MustCompile(`(?m)^\s*\[.+\]`)
	defaultProfile = regexp.MustCompile(`(?m)^\s*\[\s*default\s*\]`)
)

// use makes the file the shared credentials file of this process. The AWS SDK would ignore one that it cannot read or
// that lacks the default profile, and look for other credentials, so both are checked here. url may be empty.
func (c storeCredentials) use(url string) error {
	if c.file == "" {
		return nil
	}
	text, err := disk.ReadInput(c.file)
	if err != nil {
		return usageError{fmt.Errorf("--store-credentials-file: %w", err)}
	}
	profile := anyProfile
	if strings.HasPrefix(url, "s3://") && !strings.Contains(url, "profile=") && os.Getenv("AWS_PROFILE") == "" {
		profile = defaultProfile
	}
	if !profile.Match(text) {
		return usageError{fmt.Errorf(`--store-credentials-file: %s must have the lines "[default]", "aws_access_key_id = KEY" and `+
			`"aws_secret_access_key = SECRET", in UTF-8 without a byte order mark`, c.file)}
	}
	path, err := filepath.Abs(c.file)
	if err != nil {
		return err
	}
	return os.Setenv("AWS_SHARED_CREDENTIALS_FILE", path)
}
