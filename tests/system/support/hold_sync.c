/* An LD_PRELOAD shim that injects disk faults. While the file named by SYNC_CONTROL
 * exists, SYNC_MODE selects the fault for all paths that contain SYNC_PATH:
 *
 *   hold        fdatasync and fsync block until the file is removed, then sync;
 *   slow        they take 200 ms longer, or a random time within SYNC_MS, such as "10 150";
 *   lie         they return success without syncing;
 *   fail        they fail with EIO;
 *   full        writes fail with ENOSPC;
 *   stuck       reads at an offset block until the file is removed;
 *   unreadable  reads at an offset fail with ENODATA, as on a bad sector.
 */

#define _GNU_SOURCE
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

static int has_fault(const char *wanted, int file)
{
    const char *control = getenv("SYNC_CONTROL");
    const char *mode = getenv("SYNC_MODE");
    const char *part = getenv("SYNC_PATH");
    char link[32], path[4096];
    ssize_t length;

    if (!control || !mode || strcmp(mode, wanted) != 0 || access(control, F_OK) != 0)
        return 0;
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    length = readlink(link, path, sizeof path - 1);
    if (length < 0)
        return 0;
    path[length] = 0;
    return !part || strstr(path, part) != NULL;
}

static int failed(int error)
{
    errno = error;
    return -1;
}

ssize_t write(int file, const void *bytes, size_t length)
{
    return has_fault("full", file) ? failed(ENOSPC) : syscall(SYS_write, file, bytes, length);
}

ssize_t pwrite64(int file, const void *bytes, size_t length, off64_t offset)
{
    if (has_fault("full", file))
        return failed(ENOSPC);
    return syscall(SYS_pwrite64, file, bytes, length, offset);
}

ssize_t pread64(int file, void *bytes, size_t length, off64_t offset)
{
    if (has_fault("unreadable", file))
        return failed(ENODATA);
    while (has_fault("stuck", file))
        usleep(10 * 1000);
    return syscall(SYS_pread64, file, bytes, length, offset);
}

static void delay(void)
{
    const char *range = getenv("SYNC_MS");
    int low, high;

    if (!range || sscanf(range, "%d %d", &low, &high) != 2)
        low = high = 200;
    usleep(1000 * (low + (random() + getpid()) % (high - low + 1)));
}

static int synced(long call, int file)
{
    if (has_fault("lie", file))
        return 0;
    if (has_fault("fail", file))
        return failed(EIO);
    if (has_fault("slow", file))
        delay();
    while (has_fault("hold", file))
        usleep(10 * 1000);
    return (int)syscall(call, file);
}

int fdatasync(int file)
{
    return synced(SYS_fdatasync, file);
}

int fsync(int file)
{
    return synced(SYS_fsync, file);
}
