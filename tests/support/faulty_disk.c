// A preloaded library that makes a process's disk slow, hung or broken, and records what was fsynced.
//
// FAULTY_DISK names a control file, which `disks.py` writes. Standard output and error are exempt. If
// FAULTY_FILE is set, only the files whose path contains it are affected, and so are their reads.

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

struct control {
    int is_hung;
    int sync_delay_ms;
    // An errno, or 0.
    int error;
    int transfer_delay_ms;
};

static volatile struct control *control;
// One line per fsync: the file's inode and size.
static int journal = -1;
static const char *only_file;

__attribute__((constructor)) static void open_control(void) {
    const char *path = getenv("FAULTY_DISK");
    char journal_path[4096];
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    control = mmap(NULL, sizeof *control, PROT_READ, MAP_SHARED, fd, 0);
    if (control == MAP_FAILED) {
        abort();
    }
    close(fd);
    only_file = getenv("FAULTY_FILE");
    snprintf(journal_path, sizeof journal_path, "%s.synced", path);
    journal = open(journal_path, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0600);
}

static int is_affected(int fd) {
    char link[64];
    char path[4096] = {0};
    if (!only_file) {
        return 1;
    }
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    return readlink(link, path, sizeof path - 1) > 0 && strstr(path, only_file);
}

// Waits while the disk hangs. Returns whether the call fails, and then sets errno.
static int fails(int fd, int needs_space) {
    struct stat file;
    if (!control || !(control->is_hung || control->error || control->transfer_delay_ms) || fd <= STDERR_FILENO) {
        return 0;
    }
    if (fstat(fd, &file) != 0 || !(S_ISREG(file.st_mode) || S_ISDIR(file.st_mode)) || !is_affected(fd)) {
        return 0;
    }
    if (control->transfer_delay_ms) {
        usleep(control->transfer_delay_ms * 1000);
    }
    while (control->is_hung) {
        usleep(10000);
    }
    int error = control->error;
    if (error == 0 || (error == ENOSPC && !needs_space)) {
        return 0;
    }
    errno = error;
    return 1;
}

static int sync_file(long call, int fd) {
    struct stat file;
    char line[64];
    if (fstat(fd, &file) != 0 || fails(fd, 0)) {
        return -1;
    }
    usleep(control->sync_delay_ms * 1000);
    if (syscall(call, fd) != 0) {
        return -1;
    }
    int length = snprintf(line, sizeof line, "%lu %ld\n", (unsigned long)file.st_ino, (long)file.st_size);
    syscall(SYS_write, journal, line, length);
    return 0;
}

int fsync(int fd) {
    return sync_file(SYS_fsync, fd);
}

int fdatasync(int fd) {
    return sync_file(SYS_fdatasync, fd);
}

ssize_t write(int fd, const void *bytes, size_t count) {
    return fails(fd, 1) ? -1 : syscall(SYS_write, fd, bytes, count);
}

ssize_t writev(int fd, const struct iovec *parts, int count) {
    return fails(fd, 1) ? -1 : syscall(SYS_writev, fd, parts, count);
}

// The server uses this only to overwrite.
ssize_t pwrite64(int fd, const void *bytes, size_t count, off64_t offset) {
    return fails(fd, 0) ? -1 : syscall(SYS_pwrite64, fd, bytes, count, offset);
}

ssize_t pread64(int fd, void *bytes, size_t count, off64_t offset) {
    return only_file && fails(fd, 0) ? -1 : syscall(SYS_pread64, fd, bytes, count, offset);
}
