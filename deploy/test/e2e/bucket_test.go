package e2e

// These tests use buckets as they are found in production: with few permissions, and with services' limitations.

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/s3test"
)

// copyWithEnv runs "backup copy", checks its exit code, and returns its output.
func copyWithEnv(t *testing.T, n *nodetest.Node, env []string, code int, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), everpage, append([]string{"backup", "copy", "--server", n.Address()}, args...)...)
	cmd.Env = slices.Concat(os.Environ(), env)
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != code {
		t.Fatalf("backup copy %q: %v, want exit code %d:\n%s", args, err, code, out)
	}
	return string(out)
}

// doctorSays checks whether the output of doctor has a text.
func doctorSays(t *testing.T, n *nodetest.Node, text string, want bool, args ...string) {
	t.Helper()
	out := n.Run(t.Context(), append([]string{"doctor", "--clones", t.TempDir()}, args...)...).Stdout
	if out == "" || strings.Contains(out, text) != want {
		t.Errorf("doctor %q, want %q: %t\n%s", args, text, want, out)
	}
}

const storeIsFit = "all nodes reach the object store"

func TestImperfectBuckets_Slow(t *testing.T) {
	t.Parallel()
	bucket := s3test.NewFake(t, s3test.RejectsConditions)
	keys := filepath.Join(t.TempDir(), "keys")
	noError(t, os.WriteFile(keys, []byte("encrypted-only\na "+strings.Repeat("01", 32)), 0o600))
	env := append(bucket.Env(), "EVERPAGE_STORE_KEY_FILE="+keys)
	n := nodetest.New(t, nodetest.Config{Binary: everpage, Data: filepath.Join(t.TempDir(), "node"), Env: env,
		Args: []string{"--store", bucket.URL("b", "p") + "&conditional-writes=false", "--shards", "2"}})
	s := newPrimary(t)
	s.MustSQL(t, "postgres", "create table t as select 'a' v")
	attach(t, n, s)
	n.Must(t, "backup", "now")
	n.Must(t, "store", "confirm-copy", keys)
	doctorSays(t, n, "not protected from a second writer", true)
	doctorSays(t, n, "not protected from a second writer", false, "--accept-risk", "no-conditional-writes")

	second := s3test.NewFake(t, s3test.HasArchiveRule)
	wantText(t, copyWithEnv(t, n, env, 0, second.URL("c", "p")), "DEEP_ARCHIVE")
	if f := diagnosed(t, n, "object store", "a copy of the object store cannot be relied on"); !strings.Contains(f.Cause, "s3://c/p") {
		t.Errorf("%+v", f)
	}
	second.SetQuirk(nil)
	copyWithEnv(t, n, env, 0, second.URL("c", "p"))
	n.Must(t, "verify")
	healthy(t, n, "once the rule is gone")
	storeReader{t: t, url: second.URL("c", "p"), env: env}.restores("a")
}

// manualPolicies returns the IAM policies of the manual, by the anchors of their sections.
func manualPolicies(t *testing.T) map[string]string {
	page := textOfFile(t, "../../../docs/reference/store.md")
	policies := map[string]string{}
	policy := regexp.MustCompile("(?s)^([^\n]+).*?```json(.*?)```")
	for section := range strings.SplitSeq(page, "\n### ") {
		if m := policy.FindStringSubmatch(section); m != nil {
			policies[strings.ReplaceAll(strings.ToLower(m[1]), " ", "-")] = m[2]
		}
	}
	return policies
}

// createLockedBucket makes a bucket like that of the manual's recipe.
func createLockedBucket(t *testing.T, admin *s3.Client, name string) {
	eventually(t, "the server creates a bucket", func() (bool, string) {
		_, err := admin.CreateBucket(t.Context(), &s3.CreateBucketInput{Bucket: &name, ObjectLockEnabledForBucket: aws.Bool(true)})
		return err == nil, fmt.Sprint(err)
	})
	retention := &types.DefaultRetention{Mode: types.ObjectLockRetentionModeCompliance, Days: aws.Int32(30)}
	lock := &types.ObjectLockConfiguration{ObjectLockEnabled: types.ObjectLockEnabledEnabled, Rule: &types.ObjectLockRule{DefaultRetention: retention}}
	_, err := admin.PutObjectLockConfiguration(t.Context(), &s3.PutObjectLockConfigurationInput{Bucket: &name, ObjectLockConfiguration: lock})
	noError(t, err)
	lifecycle := &types.BucketLifecycleConfiguration{Rules: []types.LifecycleRule{{
		Status:                      types.ExpirationStatusEnabled,
		Filter:                      &types.LifecycleRuleFilter{Prefix: aws.String("")},
		NoncurrentVersionExpiration: &types.NoncurrentVersionExpiration{NoncurrentDays: aws.Int32(30)},
		Expiration:                  &types.LifecycleExpiration{ExpiredObjectDeleteMarker: aws.Bool(true)},
	}}}
	_, err = admin.PutBucketLifecycleConfiguration(t.Context(), &s3.PutBucketLifecycleConfigurationInput{Bucket: &name, LifecycleConfiguration: lifecycle})
	noError(t, err)
}

func TestPoliciesOfTheManual_Slow(t *testing.T) {
	t.Parallel()
	server := s3test.NewMinIO(t, t.TempDir())
	createLockedBucket(t, server.Client(server.Admin), "bucket")
	createLockedBucket(t, server.Client(server.Admin), "second")
	policies := manualPolicies(t)
	policies["pruning"] = strings.Replace(policies["writers-of-a-second-copy"], `"s3:PutObject"`, `"s3:PutObject", "s3:DeleteObject"`, 1)
	clients := map[string]*s3.Client{}
	var profiles []byte
	for name, policy := range policies {
		keys, err := server.KeysFor(t.Context(), policy)
		noError(t, err)
		clients[name] = server.Client(keys)
		profiles = fmt.Appendf(profiles, "[%s]\naws_access_key_id = %s\naws_secret_access_key = %s\naws_session_token = %s\n",
			name, keys.AccessKeyID, keys.SecretAccessKey, keys.SessionToken)
	}
	file := filepath.Join(t.TempDir(), "credentials")
	noError(t, os.WriteFile(file, profiles, 0o600))
	env := []string{"AWS_SHARED_CREDENTIALS_FILE=" + file, "AWS_EC2_METADATA_DISABLED=true"}
	original := "s3://bucket/prefix?endpoint=" + server.Endpoint + "&profile="
	second := "s3://second/everpage?endpoint=" + server.Endpoint + "&profile="
	start := func(args ...string) *nodetest.Node {
		return nodetest.New(t, nodetest.Config{Binary: everpage, Data: filepath.Join(t.TempDir(), "node"), Env: env, Args: args})
	}

	n := start("--store", original+"nodes", "--shards", "2")
	s := newPrimary(t)
	s.MustSQL(t, "postgres", "create table t as select 'a' v")
	attach(t, n, s)
	n.Must(t, "backup", "now")
	asOf := "&as-of=" + time.Now().UTC().Format(time.RFC3339)
	n.Must(t, "gc")
	n.Must(t, "verify")

	copyWithEnv(t, n, env, 0, second+"writers-of-a-second-copy", "--store", original+"readers")
	doctorSays(t, n, storeIsFit, true)
	copyWithEnv(t, n, env, 0, second+"pruning", "--store", original+"readers", "--prune", "--recheck")

	storeReader{t: t, url: original + "readers", env: env}.restores("a")
	storeReader{t: t, url: original + "readers" + asOf, env: env}.refuses(1, "denies access")
	storeReader{t: t, url: original + "readers-of-versions" + asOf, env: env}.restores("a")
	drill := start("--store", original+"readers", "--recover", "--read-only")
	drill.Must(t, "restore", filepath.Join(t.TempDir(), "drill"))

	longer := &types.ObjectLockRetention{Mode: types.ObjectLockRetentionModeCompliance, RetainUntilDate: aws.Time(time.Now().AddDate(0, 0, 31))}
	extend := &s3.PutObjectRetentionInput{Bucket: aws.String("bucket"), Key: aws.String("prefix/owner/0000000000000001"), Retention: longer}
	for name, client := range clients {
		_, err := client.PutObjectRetention(t.Context(), extend)
		if allowed := name == "the-job-that-extends-locks"; allowed != (err == nil) {
			t.Errorf("extending a lock with the policy %q: %v", name, err)
		}
	}
}
