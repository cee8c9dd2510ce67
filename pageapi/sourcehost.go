package pageapi

// The conditions of a source on one of its hosts, as ListSources reports them.
const (
	HostRunning  = "running"
	HostStarting = "starting"
	HostStopped  = "stopped" // it has failed, and the node retries it
	HostSilent   = "silent"  // the node or the source did not respond in time
)
