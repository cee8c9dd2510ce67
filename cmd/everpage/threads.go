package main

import "os"

// mayTuneThreads reports whether the process may change GOMAXPROCS. An explicit setting stands.
func mayTuneThreads() bool { return os.Getenv("GOMAXPROCS") == "" }
