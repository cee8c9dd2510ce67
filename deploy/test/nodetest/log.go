package nodetest

import (
	"bytes"
	"io"
	"math"
	"os"
	"strings"
)

// Limits of the tail of a log.
const (
	logLines = 200
	logBytes = 1 << 20
)

// logFile is the standard error of a node, across restarts. It is a file because the reader of a pipe may lag: a test
// would miss a line that the node logged before it answered.
type logFile struct{ file *os.File }

// newLogFile creates a file without a name, which is closed when it is garbage collected.
func newLogFile() (logFile, error) {
	file, err := os.CreateTemp("", "everpage-log")
	if err != nil {
		return logFile{}, err
	}
	return logFile{file}, os.Remove(file.Name())
}

func (l logFile) size() (int64, error) {
	info, err := l.file.Stat()
	if err != nil {
		return 0, err
	}
	return info.Size(), nil
}

// from returns the log from an offset to the end of its last complete line.
func (l logFile) from(offset int64) (string, error) {
	text, err := io.ReadAll(io.NewSectionReader(l.file, offset, math.MaxInt64-offset))
	return string(text[:bytes.LastIndexByte(text, '\n')+1]), err
}

// tail returns the last lines.
func (l logFile) tail() (string, error) {
	size, err := l.size()
	if err != nil {
		return "", err
	}
	text, err := l.from(max(0, size-logBytes))
	lines := strings.Split(strings.TrimSuffix(text, "\n"), "\n")
	return strings.Join(lines[max(0, len(lines)-logLines):], "\n"), err
}
