/* An LD_PRELOAD library that offsets the wall clock by the seconds in the file CLOCK_OFFSET_FILE.
 * CLOCK_MONOTONIC is unaffected, as when the clock of a real machine is set. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = (int)syscall(SYS_clock_gettime, clock, time);
    const char *path = getenv("CLOCK_OFFSET_FILE");
    if (result != 0 || (clock != CLOCK_REALTIME && clock != CLOCK_REALTIME_COARSE) || !path)
        return result;
    char text[32] = {0};
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        return result;
    if (read(fd, text, sizeof text - 1) > 0)
        time->tv_sec += atoll(text);
    close(fd);
    return result;
}
