package main

// Pebble's block cache comes from malloc. glibc gives each thread an arena of its own, and each arena keeps what was freed in it. After a few restores a cache of
// 56 MiB took more than twice that. So threads share one arena for every two cores. MALLOC_ARENA_MAX, where someone set it, stands.

/*
#include <malloc.h>
#include <stdlib.h>
#include <unistd.h>

// It runs before Go starts its threads.
__attribute__((constructor)) static void limit_arenas(void) {
#ifdef M_ARENA_MAX
	if (getenv("MALLOC_ARENA_MAX") == NULL)
		mallopt(M_ARENA_MAX, (sysconf(_SC_NPROCESSORS_ONLN) + 1) / 2);
#endif
}
*/
import "C"
