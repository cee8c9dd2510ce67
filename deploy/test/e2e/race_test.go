package e2e

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
)

var raceNode = flag.Bool("race-node", false, "build everpage with the race detector, and fail if any of its processes reports a race")

// detectRaces makes the binaries that are built from now on write their race reports to a new directory. An exit code
// would not do, because tests kill most processes.
func detectRaces(dir string) error {
	return errors.Join(os.Mkdir(dir, 0o700), os.Chmod(dir, os.ModeSticky|0o777), // other accounts run the binary, too
		os.Setenv("GOFLAGS", os.Getenv("GOFLAGS")+" -race"),
		os.Setenv("GORACE", "atexit_sleep_ms=0 log_path="+filepath.Join(dir, "race")))
}

// reportedRaces returns the reports in dir as an error.
func reportedRaces(dir string) error {
	files, err := filepath.Glob(filepath.Join(dir, "race.*"))
	for _, file := range files {
		report, readErr := os.ReadFile(file)
		err = errors.Join(err, readErr, fmt.Errorf("%s", report))
	}
	return err
}
