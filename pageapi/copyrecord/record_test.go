package copyrecord

import "testing"

func TestLocation(t *testing.T) {
	for given, want := range map[string]string{
		"file:///mnt//a b/": "file:///mnt/a%20b",
		"s3://b/p/?profile=x&sse-key=k&endpoint=https://s3.example/?token=t": "s3://b/p?endpoint=https://s3.example",
		"s3://id:secret@b": "s3://b/",
		"/mnt":             "",
	} {
		if got := Location(given); got != want || Location(got) != got {
			t.Errorf("%s: got %s, want %s", given, got, want)
		}
	}
}
