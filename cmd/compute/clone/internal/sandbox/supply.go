package sandbox

// Supply lets another process, the supplier, create files just before the server uses them.
//
// The helper suspends each system call that opens or examines a watched path, and sends a Need to the supplier, as
// JSON. The call resumes when the supplier has responded with the Need's ID. A supplier that fails closes the
// connection instead. The helper then kills the waiting processes and shuts the server down, so that no code in the
// server can catch an error and continue without the file.
type Supply struct {
	Socket  string   // at which the supplier listens
	Watched []string // a path is watched if it contains one of these
}

// Need asks the supplier for files.
type Need struct {
	ID   uint64
	Kind NeedKind
	Path string // as the server has spelled it; the file need not exist
	Why  string // the reason for NeedAll
}

// NeedKind says which files a Need is for.
type NeedKind int

const (
	NeedFile    NeedKind = iota // the server opens or examines the path
	NeedListing                 // the server lists the directory
	NeedAll                     // this machine does not let the helper see what the server uses
)
