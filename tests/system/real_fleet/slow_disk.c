/* A disk that becomes slow, for one process. Load this library with LD_PRELOAD. While the file named in SLOW_DISK exists,
 * the disk is 20 times slower than an SSD that syncs in 5 ms and writes 200 MB/s. The rate is scaled like the file sizes. */
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#define SYNC_US 100000
#define US_PER_BYTE (SCALE / 10.0)

static int is_disk_slow(void) {
    const char *path = getenv("SLOW_DISK");
    return path && access(path, F_OK) == 0;
}

static void wait_for_write(int file, size_t size) {
    struct stat status;
    if (is_disk_slow() && fstat(file, &status) == 0 && S_ISREG(status.st_mode))
        usleep(size * US_PER_BYTE);
}

static int sync_slowly(int file) {
    if (is_disk_slow())
        usleep(SYNC_US);
    return syscall(SYS_fsync, file);
}

ssize_t write(int file, const void *data, size_t size) {
    wait_for_write(file, size);
    return syscall(SYS_write, file, data, size);
}

ssize_t pwrite64(int file, const void *data, size_t size, off64_t offset) {
    wait_for_write(file, size);
    return syscall(SYS_pwrite64, file, data, size, offset);
}

int fsync(int file) { return sync_slowly(file); }

int fdatasync(int file) { return sync_slowly(file); }
