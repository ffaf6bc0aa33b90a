/* Preloaded into the nodes of a scenario (LD_PRELOAD) to inject faults of the operating system:
 * slow syncs, a wrong clock and a DNS name. system_faults.rs writes `struct faults` while the node
 * runs. Uses system calls directly, because it runs before the node's own allocator. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <netdb.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

struct faults {
	int64_t sync_delay_ms;
	int64_t wall_clock_shift_s;
};

static volatile struct faults *faults;
static __typeof__(clock_gettime) *next_clock_gettime;

__attribute__((constructor)) static void map_faults(void)
{
	next_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
	const char *path = getenv("SYSTEM_FAULTS");
	int file = path ? open(path, O_RDWR | O_CLOEXEC) : -1;
	if (file < 0)
		return;
	void *page = mmap(NULL, sizeof(struct faults), PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
	close(file);
	if (page != MAP_FAILED)
		faults = page;
	/* A write beyond the file size limit fails instead of ending the process. */
	signal(SIGXFSZ, SIG_IGN);
}

static int delayed_sync(long call, int file)
{
	int64_t ms = faults ? faults->sync_delay_ms : 0;
	if (ms > 0) {
		struct timespec left = { ms / 1000, ms % 1000 * 1000000 };
		while (nanosleep(&left, &left) && errno == EINTR)
			;
	}
	return (int)syscall(call, file);
}

int fsync(int file)
{
	return delayed_sync(SYS_fsync, file);
}

int fdatasync(int file)
{
	return delayed_sync(SYS_fdatasync, file);
}

int clock_gettime(clockid_t clock, struct timespec *time)
{
	int result = next_clock_gettime ? next_clock_gettime(clock, time) :
					  (int)syscall(SYS_clock_gettime, clock, time);
	if (!result && clock == CLOCK_REALTIME && faults)
		time->tv_sec += faults->wall_clock_shift_s;
	return result;
}

/* Resolves "nodes.test" to the addresses in the file that SYSTEM_FAULTS_DNS names. */
int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints,
		struct addrinfo **found)
{
	__typeof__(getaddrinfo) *next = dlsym(RTLD_NEXT, "getaddrinfo");
	const char *path = getenv("SYSTEM_FAULTS_DNS");
	if (!path || !name || strcmp(name, "nodes.test"))
		return next(name, service, hints, found);
	FILE *file = fopen(path, "re");
	struct addrinfo **end = found;
	char address[64];
	*found = NULL;
	while (file && fscanf(file, "%63s", address) == 1 && !next(address, service, hints, end))
		while (*end)
			end = &(*end)->ai_next;
	if (file)
		fclose(file);
	return *found ? 0 : EAI_NONAME;
}
