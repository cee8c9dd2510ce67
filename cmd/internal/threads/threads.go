// Package threads adapts Go's scheduler to a process that serves short requests. It needs no privilege, and changes
// nothing that a child process inherits.
//
// A processor is the right of a thread to run Go code, and there are GOMAXPROCS of them. A thread keeps its processor
// during a system call, until the runtime's monitor thread takes it away. The monitor normally polls every 10 ms. But
// after it has taken a processor, or a system call has ended a moment in which all were idle, it polls every 20 µs. If
// that happens for each request, the monitor takes up to a third of the CPU time, which no Go profile shows.
//
// An explicit GOMAXPROCS turns the tuning off.
//
// Three other ways to make a missed page cheaper were rejected. A timer slack for the monitor requires CAP_SYS_NICE,
// and Go does not identify that thread. Reading the disk in the goroutine of the connection saves a hand-off, but all
// reads of a mount would wait for that disk read. Not caching the page saves little, and a second miss costs over ten
// times as much as the copy.
package threads

import "runtime"

const (
	// spareProcessors makes room for the duties that compute for long beside the page store's own: decoding WAL,
	// archiving, exporting and collecting garbage.
	spareProcessors = 4
	// manyCores is the number of cores that background work no longer fills.
	manyCores = 16
	// maxFUSEReaders is the most threads that the FUSE library leaves waiting for a request.
	maxFUSEReaders = 17
)

// TuneNode lets page reads run while background work occupies all cores, and enables NoteRequest.
//
// While all processors are busy, Go polls the network only every 10 ms, and a request then queues behind goroutines that
// run for 10 ms each. With a spare one it is the kernel that shares the cores, and it soon runs a thread that has slept.
//
// It does nothing under a container's CPU limit: more threads would use that up early, and then the kernel would stop
// them all.
func TuneNode() { tuneNode(runtime.NumCPU()) }

func tuneNode(cores int) {
	if runtime.GOMAXPROCS(0) < cores {
		return
	}
	processors := cores
	if cores < manyCores {
		processors += spareProcessors
	}
	runtime.GOMAXPROCS(processors + 1) // one is for the holder
	processHolder.Store(&holder{pause: sleepInKernel})
}

// TuneMount adds a processor for each thread that waits for a FUSE request, so that the monitor need not take theirs.
// Call it after mounting, since the FUSE library derives the number of those threads from that of the processors.
func TuneMount() {
	processors := runtime.GOMAXPROCS(0)
	readers := min(max(processors, 2)+1, maxFUSEReaders)
	runtime.GOMAXPROCS(processors + readers)
}
