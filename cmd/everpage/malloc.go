//go:build linux

package main

// Pebble's block cache comes from malloc. glibc gives each thread an arena of its own, and each arena keeps what was freed in it. After a few restores a cache of
// 56 MiB took more than twice that. So threads share one arena for every two cores, and four at most: a container may have few of its host's cores.
// MALLOC_ARENA_MAX, where someone set it, stands.

/*
#include <malloc.h>
#include <stdlib.h>
#include <unistd.h>

// It runs before Go starts its threads.
__attribute__((constructor)) static void limit_arenas(void) {
#ifdef M_ARENA_MAX
	long cores = sysconf(_SC_NPROCESSORS_ONLN);
	if (getenv("MALLOC_ARENA_MAX") == NULL)
		mallopt(M_ARENA_MAX, cores > 8 ? 4 : (cores + 1) / 2);
#endif
}
*/
import "C"
