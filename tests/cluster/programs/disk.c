/* An LD_PRELOAD library that delays every flush by the milliseconds in the file DISK_DELAY_FILE.
 * A negative number makes flushes fail. Each flush appends a byte to DISK_DELAY_FILE.count. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int disk_fails(void) {
    const char *path = getenv("DISK_DELAY_FILE");
    if (!path)
        return 0;
    char text[32] = {0};
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    long delay = fd >= 0 && read(fd, text, sizeof text - 1) > 0 ? atol(text) : 0;
    if (fd >= 0)
        close(fd);
    struct timespec left = {delay / 1000, delay % 1000 * 1000000};
    while (delay > 0 && nanosleep(&left, &left) != 0)
        ;
    char count[4096];
    snprintf(count, sizeof count, "%s.count", path);
    fd = open(count, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0600);
    if (fd >= 0) {
        if (write(fd, ".", 1) != 1)
            abort();
        close(fd);
    }
    errno = EIO;
    return delay < 0;
}

int fsync(int fd) {
    return disk_fails() ? -1 : (int)syscall(SYS_fsync, fd);
}

int fdatasync(int fd) {
    return disk_fails() ? -1 : (int)syscall(SYS_fdatasync, fd);
}
