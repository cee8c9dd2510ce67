package store

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
)

// Open opens the store that a URL names: file:///DIR, or s3://BUCKET/PREFIX with the query parameters endpoint,
// provider, region, path-style, profile, ca, storage-class, sse, sse-key, conditional-writes and as-of. Only with as-of
// does it contact the service, and the result is then a *Past. Errors do not quote the URL, which may contain keys by
// mistake.
//
// A bucket repeats failed requests a few times, and resumes downloads. To wait for the end of an outage, add Retrying.
func Open(ctx context.Context, text string) (Store, error) {
	u, err := url.Parse(text)
	switch {
	case err != nil && strings.Contains(text, "@"), err == nil && u.User != nil:
		return nil, fmt.Errorf("invalid object store URL: %w", errKeysInURL)
	case err == nil && u.Scheme == "file":
		if u.Query().Has("as-of") {
			return nil, fmt.Errorf("invalid object store URL: %w; a directory has no versions", ErrUnversioned)
		}
		if u.Host != "" || u.Path == "" || u.RawQuery != "" {
			return nil, errors.New("invalid object store URL: use the form file:///DIRECTORY")
		}
		return OpenFile(u.Path)
	case err == nil && u.Scheme == "s3":
		return openBucket(ctx, u)
	}
	return nil, errors.New("invalid object store URL: use the form s3://BUCKET/PREFIX or file:///DIRECTORY")
}

func openBucket(ctx context.Context, u *url.URL) (Store, error) {
	opt, err := s3Options(u)
	if err != nil {
		return nil, fmt.Errorf("invalid object store URL: %w", err)
	}
	bucket, err := OpenS3(ctx, opt)
	if err != nil {
		return nil, err
	}
	bucket.query = u.RawQuery
	asOf, past := u.Query()["as-of"]
	if !past {
		return bucket, nil
	}
	t, err := parseAsOf(asOf)
	if err != nil {
		return nil, fmt.Errorf("invalid object store URL: %w", err)
	}
	return openPast(ctx, bucket, t)
}

var errKeysInURL = errors.New("credentials are not allowed in the URL; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or specify a profile")

func s3Options(u *url.URL) (S3Options, error) {
	opt := S3Options{Bucket: u.Host, Prefix: strings.Trim(u.Path, "/")}
	if strings.Contains(u.Path, "@") { // a secret key with a slash in it
		return opt, errKeysInURL
	}
	if opt.Prefix != "" {
		if err := CheckName(opt.Prefix); err != nil {
			return opt, err
		}
		opt.Prefix += "/"
	}
	fields := map[string]*string{
		"endpoint": &opt.Endpoint, "region": &opt.Region, "profile": &opt.Profile, "ca": &opt.CA, "storage-class": &opt.StorageClass, "sse": &opt.SSE, "sse-key": &opt.SSEKey,
	}
	query, err := url.ParseQuery(u.RawQuery)
	if err != nil {
		return opt, err
	}
	for key, values := range query {
		value := values[len(values)-1]
		switch field := fields[key]; {
		case field != nil:
			*field = value
		case key == "provider" && slices.Contains(providers, Provider(value)):
			opt.Provider = Provider(value)
		case key == "path-style" && (value == "true" || value == "false"):
			opt.PathStyle = value == "true"
		case key == "conditional-writes" && (value == "true" || value == "false"):
			opt.Unconditional = value == "false"
		case key == "as-of": // see openBucket
		default:
			return opt, fmt.Errorf("option %q is unknown or has an invalid value: "+
				"valid options are endpoint, provider=s3|gcs|r2|b2, region, path-style=true|false, profile, ca, storage-class, sse, "+
				"sse-key, conditional-writes=true|false, as-of", key)
		}
	}
	if strings.Contains(opt.Endpoint, "@") {
		return opt, errKeysInURL
	}
	if e, err := url.Parse(opt.Endpoint); opt.Endpoint != "" && (err != nil || e.Host == "" || (e.Scheme != "http" && e.Scheme != "https")) {
		return opt, errors.New("endpoint must be a URL such as https://s3.example")
	}
	if _, given := query["path-style"]; !given && opt.Endpoint != "" {
		opt.PathStyle = true // what nearly all services that aren't AWS want
	}
	return opt, nil
}
