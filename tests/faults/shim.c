/* Preloaded into every process of the mesh. It breaks the disk or the resolver of one of them, and counts
 * the calls that meet the fault. shim.py writes the order into a file that all processes map. */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <netdb.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

enum fault { NONE, HUNG_DISK, SLOW_DISK, FULL_DISK, STUCK_LOG, HANGING_RESOLVER, PARTITION };
enum effect { ACCESSES = 0, GROWS = 1, SYNCS = 2 };

constexpr useconds_t SLOW_US = 1'500'000;
constexpr useconds_t POLL_US = 20'000;
static const char DISKS[] = "/run/disks/";
static volatile struct { int pid, fault, met; } *order;

#define NEXT(name) ({ static void *next; (typeof(&name))(next ?: (next = dlsym(RTLD_NEXT, #name))); })

__attribute__((constructor)) static void map_order(void) {
    int file = open("/run/fault", O_RDWR | O_CLOEXEC);
    if (file < 0) abort();
    order = mmap(nullptr, sizeof *order, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    close(file);
}

static bool has(enum fault fault) { return order && order->fault == (int)fault && order->pid == getpid(); }
static bool has_bad_disk(void) { return has(HUNG_DISK) || has(SLOW_DISK) || has(FULL_DISK); }
static void meet(void) { __sync_fetch_and_add(&order->met, 1); }

static void hang(enum fault fault) {
    meet();
    while (has(fault)) usleep(POLL_US);
}

/* Delays the call as the disk would. Returns true, with errno set, if the call has to fail. */
static bool path_fails(const char *path, int effect) {
    if (!has_bad_disk() || strncmp(path, DISKS, strlen(DISKS))) return false;
    if (has(HUNG_DISK)) hang(HUNG_DISK);
    if (has(SLOW_DISK) && effect & SYNCS) {
        meet();
        usleep(SLOW_US);
    }
    if (has(FULL_DISK) && effect & GROWS) {
        meet();
        errno = ENOSPC;
        return true;
    }
    return false;
}

static bool file_fails(int file, int effect) {
    char link[32], path[64] = "";
    if (file == STDERR_FILENO && has(STUCK_LOG)) meet(); /* the pipe is really full */
    if (!has_bad_disk()) return false;
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    if (readlink(link, path, sizeof path - 1) < 0) return false;
    return path_fails(path, effect | (fcntl(file, F_GETFL) & O_DSYNC ? SYNCS : 0));
}

ssize_t write(int file, const void *data, size_t size) {
    return file_fails(file, GROWS) ? -1 : NEXT(write)(file, data, size);
}
ssize_t writev(int file, const struct iovec *parts, int count) {
    return file_fails(file, GROWS) ? -1 : NEXT(writev)(file, parts, count);
}
ssize_t pwrite(int file, const void *data, size_t size, off_t at) {
    return file_fails(file, GROWS) ? -1 : NEXT(pwrite)(file, data, size, at);
}
ssize_t pwrite64(int file, const void *data, size_t size, off64_t at) {
    return file_fails(file, GROWS) ? -1 : NEXT(pwrite64)(file, data, size, at);
}
int posix_fallocate64(int file, off64_t at, off64_t size) {
    return file_fails(file, GROWS) ? errno : NEXT(posix_fallocate64)(file, at, size);
}
int fsync(int file) { return file_fails(file, SYNCS) ? -1 : NEXT(fsync)(file); }
int fdatasync(int file) { return file_fails(file, SYNCS) ? -1 : NEXT(fdatasync)(file); }
int mkdir(const char *path, mode_t mode) { return path_fails(path, ACCESSES) ? -1 : NEXT(mkdir)(path, mode); }
int unlink(const char *path) { return path_fails(path, ACCESSES) ? -1 : NEXT(unlink)(path); }
int rename(const char *from, const char *to) { return path_fails(to, ACCESSES) ? -1 : NEXT(rename)(from, to); }

int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    mode_t mode = va_arg(rest, mode_t);
    va_end(rest);
    return path_fails(path, ACCESSES) ? -1 : NEXT(open64)(path, flags, mode);
}

int statvfs64(const char *path, struct statvfs64 *found) {
    int result = NEXT(statvfs64)(path, found);
    if (has(FULL_DISK)) found->f_bfree = found->f_bavail = 0;
    return result;
}

int getaddrinfo(const char *host, const char *port, const struct addrinfo *hints, struct addrinfo **found) {
    struct in6_addr address;
    bool is_name = host && !inet_pton(AF_INET, host, &address) && !inet_pton(AF_INET6, host, &address);
    if (is_name && has(HANGING_RESOLVER)) hang(HANGING_RESOLVER);
    return NEXT(getaddrinfo)(host, port, hints, found);
}

/* Marks new sockets, so that nftables can tell this process from others on its machine. */
int socket(int family, int type, int protocol) {
    int made = NEXT(socket)(family, type, protocol), mark = 1;
    if (made >= 0 && has(PARTITION)) setsockopt(made, SOL_SOCKET, SO_MARK, &mark, sizeof mark);
    return made;
}

/* Refuses io_uring, whose writes would not pass through libc. */
long syscall(long number, ...) {
    long words[6];
    va_list rest;
    va_start(rest, number);
    for (int n = 0; n < 6; n++) words[n] = va_arg(rest, long);
    va_end(rest);
    if (number == SYS_io_uring_setup) {
        errno = ENOSYS;
        return -1;
    }
    return NEXT(syscall)(number, words[0], words[1], words[2], words[3], words[4], words[5]);
}
