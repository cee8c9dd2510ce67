package restorecmd

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
)

var (
	notFound = regexp.MustCompile(`(?i)no such file|not found|does not exist|required file is not available`)
	logLine  = regexp.MustCompile(`(?i)\b(debug|detail|info|warn|warning):`)
	failure  = regexp.MustCompile(`(?i)denied|refused|timed out|credential|no space|input/output error|not found`)
	// httpNotFound is what curl and wget print. Neither names the file in that line.
	httpNotFound = regexp.MustCompile(`returned error: 404|ERROR 404`)
	// pgBackRest numbers its errors, and only warns if one of several repositories fails.
	backrestFailure = regexp.MustCompile(`ERROR: \[\d+\]|WARN: repo\d`)
	localReader     = regexp.MustCompile(`^(/\S*/)?(cp|z?cat|g(un)?zip|b(un)?zip2|(un)?(xz|zstd|lz4)) `)
)

// meansMissing reports whether a command that produced no file says that the archive lacks it. Most tools have one exit
// code for that and for failures, so their output decides. Anything unknown is a failure.
//
//	cp, gunzip, barman get-wal, barman-wal-restore    a message that names the file
//	pgBackRest, barman-cloud-wal-restore, test -f     exit code 1 without an error message
//	curl -f, wget                                     the status 404
//	WAL-G                                             exit code 74
func meansMissing(e *Error) bool {
	if e.ExitCode < 0 || e.ExitCode > 125 || backrestFailure.MatchString(e.Output) {
		return false
	}
	named, quiet := false, true
	for line := range strings.Lines(e.Output) {
		switch {
		case strings.Contains(line, e.File) && notFound.MatchString(line), httpNotFound.MatchString(line):
			named = true
		case logLine.MatchString(line):
		case failure.MatchString(line):
			return false
		default:
			quiet = false
		}
	}
	return named || (quiet && (e.ExitCode == 1 || e.ExitCode == 74))
}

// lacksDirectory reports whether a command reads from a local directory that does not exist. A mistyped or unmounted
// archive gives the same message as a missing file.
func lacksDirectory(text string, e *Error) bool {
	m := regexp.MustCompile(`[ '](/[^':\n]*)/` + e.File).FindStringSubmatch(e.Output)
	if m == nil || !localReader.MatchString(text) || !strings.Contains(text, m[1]) {
		return false
	}
	// The shell passes on a pattern that matches no file, as for the subdirectories of Barman.
	if matches, _ := filepath.Glob(m[1]); len(matches) > 0 {
		return false
	}
	_, err := os.Stat(m[1])
	return os.IsNotExist(err)
}
