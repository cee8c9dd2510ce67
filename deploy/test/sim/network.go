package sim

import "slices"

// eachRoute reads two lists of hosts, and calls fn for each pair. A host that is in both belongs to the shorter list, so
// that "all" means all others.
func eachRoute(a *arguments, fn func(from, to string)) {
	first, second := a.hosts(), a.hosts()
	if len(first) < len(second) {
		second = without(second, first)
	} else {
		first = without(first, second)
	}
	for _, from := range first {
		for _, to := range second {
			fn(from, to)
		}
	}
}

func without(hosts, excluded []string) []string {
	return slices.DeleteFunc(hosts, func(ip string) bool { return slices.Contains(excluded, ip) })
}

func (w *world) partition(a *arguments) {
	eachRoute(a, func(from, to string) {
		w.network.Block(from, to)
		w.network.Block(to, from)
	})
}

func (w *world) block(a *arguments) { eachRoute(a, w.network.Block) }

func (w *world) delay(a *arguments) {
	delay := a.duration(a.option("by", "100ms"))
	eachRoute(a, func(from, to string) { w.network.Delay(from, to, delay) })
}

func (w *world) reset(a *arguments) {
	for _, ip := range a.hosts() {
		w.network.Reset(ip)
	}
}
