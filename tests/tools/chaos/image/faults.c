/* Preloaded into every process of a node: a slow, hung, or full disk, and wall-clock skew.
 * Monotonic clocks stay right (docs/development/chaos.md). cluster.py turns the knobs while the node runs. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

#define REAL(name) ({ static __typeof__(name) *real; real ? real : (real = dlsym(RTLD_NEXT, #name)); })

static volatile struct { int64_t sync_ms, disk_full, clock_seconds, state_hung; } none, *knobs = &none;
static dev_t data_device;

__attribute__((constructor)) static void map_knobs(void) {
    struct stat data;
    int file = open("/faults/knobs", O_RDONLY | O_CLOEXEC);
    void *mapped = mmap(NULL, sizeof none, PROT_READ, MAP_SHARED, file, 0);
    if (mapped == MAP_FAILED || stat("/data", &data)) _exit(99);
    close(file);
    data_device = data.st_dev;
    knobs = mapped;
}

/* With disk_full = 1, no file can grow. With 2, even overwriting needs space, as with ZFS or Btrfs. */
static int no_space(int file, off_t offset, size_t bytes) {
    struct stat status;
    if (!knobs->disk_full || fstat(file, &status)) return 0;
    if (!S_ISREG(status.st_mode) || status.st_dev != data_device) return 0;
    if (offset < 0) offset = lseek(file, 0, SEEK_CUR);
    if (knobs->disk_full == 1 && offset + (off_t)bytes <= status.st_size) return 0;
    return errno = ENOSPC;
}

/* Block writes to the state database and its WAL. The Raft log keeps working. */
static void hang_on_state(int file) {
    char link[32], path[256] = {0};
    if (!knobs->state_hung) return;
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    if (readlink(link, path, sizeof path - 1) < 0 || !strstr(path, "/data/state-")) return;
    while (knobs->state_hung) usleep(50000);
}

ssize_t write(int file, const void *data, size_t bytes) {
    return no_space(file, -1, bytes) ? -1 : REAL(write)(file, data, bytes);
}

ssize_t pwrite(int file, const void *data, size_t bytes, off_t offset) {
    hang_on_state(file);
    return no_space(file, offset, bytes) ? -1 : REAL(pwrite)(file, data, bytes, offset);
}

int posix_fallocate(int file, off_t offset, off_t bytes) {
    return no_space(file, offset, bytes) ? ENOSPC : REAL(posix_fallocate)(file, offset, bytes);
}

__typeof__(pwrite) pwrite64 __attribute__((alias("pwrite")));
__typeof__(posix_fallocate) posix_fallocate64 __attribute__((alias("posix_fallocate")));

static void delay_sync(void) {
    for (int64_t ms = 0; ms < knobs->sync_ms; ms += 10) usleep(10000);
}

int fsync(int file) { delay_sync(); return REAL(fsync)(file); }
int fdatasync(int file) { delay_sync(); return REAL(fdatasync)(file); }

int clock_gettime(clockid_t clock, struct timespec *now) {
    int result = REAL(clock_gettime)(clock, now);
    if (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE) now->tv_sec += knobs->clock_seconds;
    return result;
}

int gettimeofday(struct timeval *now, void *zone) {
    int result = REAL(gettimeofday)(now, zone);
    now->tv_sec += knobs->clock_seconds;
    return result;
}

time_t time(time_t *copy) {
    time_t now = REAL(time)(NULL) + knobs->clock_seconds;
    return copy ? *copy = now : now;
}
