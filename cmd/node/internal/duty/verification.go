package duty

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"everpage/wal/disk"
)

// The result of "everpage verify" outlives a restart in two files of the source's directory. Their modification times
// are those of the runs.
const (
	passedFile = "verified"
	failedFile = "verify-failed" // holds the problem, until a later run passes
)

// SaveVerification records a run of "everpage verify", with the problem that it found, if any.
func SaveVerification(dir, problem string) error {
	if problem != "" {
		return disk.Replace(filepath.Join(dir, failedFile), []byte(problem))
	}
	if err := os.Remove(filepath.Join(dir, failedFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return disk.Replace(filepath.Join(dir, passedFile), []byte(time.Now().UTC().Format(time.RFC3339)+"\n"))
}

// Verification returns what SaveVerification has recorded.
func Verification(dir string) State {
	s := State{Kind: Verify}
	if info, err := os.Stat(filepath.Join(dir, passedFile)); err == nil {
		s.LastSuccess = info.ModTime()
	}
	if info, err := os.Stat(filepath.Join(dir, failedFile)); err == nil {
		problem, err := os.ReadFile(filepath.Join(dir, failedFile))
		s.Err, s.FailingFor = errors.Join(errors.New(string(problem)), err), time.Since(info.ModTime())
	}
	return s
}
