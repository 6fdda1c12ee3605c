// A planted bug for `power-cut`: fdatasync does nothing for files whose names end in $UNSYNCED.
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

int fdatasync(int fd) {
    char link[32], path[PATH_MAX] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    const char *ending = readlink(link, path, sizeof path - 1) > 0 ? strrchr(path, '.') : NULL;
    if (ending && strcmp(ending, getenv("UNSYNCED")) == 0) {
        return 0;
    }
    return syscall(SYS_fdatasync, fd);
}
