// A disk for tests, preloaded into the program. It records each write and flush of the store in the file $DISK_JOURNAL.
// Of other files it records only the flushes, as lines of $DISK_FLUSHES: a size and a path, or `named` and a path in a flushed folder.
// $DISK_FAULT is `cut` or `fail`, then `db` or `wal`, then the number of that file's flush at which the power goes or the flush fails.
#define _GNU_SOURCE
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

enum { WRITE, TRUNCATE, REMOVE, FLUSH_BEGINS, FLUSH_ENDS, FLUSH_FAILS };
static const char *const KINDS[] = {"db", "wal"};
static pthread_mutex_t order = PTHREAD_MUTEX_INITIALIZER;

static int file_named(const char *path) {
    const char *name = strrchr(path, '/');
    return !name ? -1 : !strcmp(name, "/esker.db") ? 0 : !strcmp(name, "/esker.db-wal") ? 1 : -1;
}

static int file_of(int descriptor) {
    char link[64], path[4096] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", descriptor);
    return readlink(link, path, sizeof path - 1) < 0 ? -1 : file_named(path);
}

static void record(int kind, int file, int64_t number, const void *bytes, size_t length) {
    int64_t head[] = {kind, file, number, (int64_t)length};
    struct iovec parts[] = {{head, sizeof head}, {(void *)bytes, length}};
    int journal = open(getenv("DISK_JOURNAL"), O_WRONLY | O_APPEND | O_CREAT | O_CLOEXEC, 0600);
    if (writev(journal, parts, 2) < 0) abort();
    close(journal);
}

// The record comes first, so that no process can read what the journal lacks.
ssize_t pwrite64(int descriptor, const void *bytes, size_t length, off64_t offset) {
    int file = file_of(descriptor);
    if (file >= 0) record(WRITE, file, offset, bytes, length);
    return syscall(SYS_pwrite64, descriptor, bytes, length, offset);
}

int ftruncate64(int descriptor, off64_t size) {
    int file = file_of(descriptor);
    if (file >= 0) record(TRUNCATE, file, size, "", 0);
    return syscall(SYS_ftruncate, descriptor, size);
}

int unlink(const char *path) {
    int file = file_named(path);
    if (file >= 0) record(REMOVE, file, 0, "", 0);
    return syscall(SYS_unlinkat, AT_FDCWD, path, 0);
}

static int record_flush(int descriptor) {
    char link[64], path[4096] = {0};
    struct stat status;
    snprintf(link, sizeof link, "/proc/self/fd/%d", descriptor);
    if (readlink(link, path, sizeof path - 1) < 0 || fstat(descriptor, &status) < 0) return 0;
    int lines = open(getenv("DISK_FLUSHES"), O_WRONLY | O_APPEND | O_CREAT | O_CLOEXEC, 0600);
    DIR *folder = opendir(path);
    if (!folder) dprintf(lines, "%lld %s\n", (long long)status.st_size, path);
    for (struct dirent *entry; folder && (entry = readdir(folder));) dprintf(lines, "named %s/%s\n", path, entry->d_name);
    if (folder) closedir(folder);
    return close(lines);
}

int fsync(int descriptor) {
    static int flushes[2];
    int file = file_of(descriptor), number = 0;
    if (file < 0) return record_flush(descriptor);
    char fault[8] = "", kind[8] = "";
    sscanf(getenv("DISK_FAULT") ? getenv("DISK_FAULT") : "", "%7s %7s %d", fault, kind, &number);
    pthread_mutex_lock(&order);
    int is_due = ++flushes[file] == number && !strcmp(kind, KINDS[file]);
    pthread_mutex_unlock(&order);
    int64_t thread = syscall(SYS_gettid);
    record(FLUSH_BEGINS, file, thread, "", 0);
    if (is_due) {
        // A slow disk, so that whatever does not wait for this flush gets out first.
        usleep(100 * 1000);
        record(FLUSH_FAILS, file, !strcmp(fault, "fail"), "", 0);
        if (!strcmp(fault, "cut")) kill(getpid(), SIGKILL);
        errno = EIO;
        return -1;
    }
    record(FLUSH_ENDS, file, thread, "", 0);
    return 0;
}

int fdatasync(int descriptor) { return fsync(descriptor); }
ssize_t pwrite(int descriptor, const void *bytes, size_t length, off_t offset) { return pwrite64(descriptor, bytes, length, offset); }
int ftruncate(int descriptor, off_t size) { return ftruncate64(descriptor, size); }
