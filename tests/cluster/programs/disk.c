/* An LD_PRELOAD library that delays every flush by the milliseconds in the file DISK_DELAY_FILE.
 * With -1, flushes fail. With -2, they report a success without writing anything.
 * Each flush appends a byte to DISK_DELAY_FILE.count. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

enum { FAIL = -1, SKIP = -2 };

static int flush(long call, int file) {
    const char *path = getenv("DISK_DELAY_FILE");
    if (!path)
        return (int)syscall(call, file);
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
    if (delay == FAIL) {
        errno = EIO;
        return -1;
    }
    return delay == SKIP ? 0 : (int)syscall(call, file);
}

int fsync(int fd) {
    return flush(SYS_fsync, fd);
}

int fdatasync(int fd) {
    return flush(SYS_fdatasync, fd);
}
