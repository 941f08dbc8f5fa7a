// A stand-in for virtdisk.dll and kernel32.dll, so that the provider's native calls really run.
//
// hyperv.psm1 keeps a raw copy of each checkpoint's disk, and uses that disk's path as its RCT id. A query compares two copies.

#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { FILE_NOT_FOUND = 2, SHARING_VIOLATION = 32, INVALID_PARAMETER = 87 };
enum { BLOCK = 256 << 10, ANSWER_MAX = 3 << 20 };

struct parameters { int32_t version, get_info_only, read_only; };
struct range { uint64_t offset, length, reserved; };
struct disk { int image, raw; };

// Opens an ASCII path on drive C.
static int open_path(const uint16_t *windows, const char *suffix) {
    char path[4096];
    char *end = path + sprintf(path, "%s/c", getenv("HOME"));
    for (windows += 2; *windows; windows++) {
        *end++ = *windows == '\\' ? '/' : (char)*windows;
    }
    strcpy(end, suffix);
    return open(path, O_RDONLY | O_CLOEXEC);
}

uint32_t OpenVirtualDisk(void *type, uint16_t *path, uint32_t access, uint32_t flags, struct parameters *parameters, struct disk **disk) {
    if (!type || access || flags || parameters->version != 2) return INVALID_PARAMETER;
    // The VM still reads this file.
    if (!parameters->read_only) return SHARING_VIOLATION;
    int image = open_path(path, "");
    if (image < 0) return FILE_NOT_FOUND;
    *disk = malloc(sizeof **disk);
    **disk = (struct disk){image, open_path(path, ".raw")};
    return 0;
}

uint32_t QueryChangesVirtualDisk(struct disk *disk, uint16_t *since, uint64_t offset, uint64_t length, uint32_t flags,
                                 struct range *ranges, uint32_t *count, uint64_t *processed) {
    static char before[BLOCK], after[BLOCK];
    if (flags || (off_t)(offset + length) > lseek(disk->raw, 0, SEEK_END)) return INVALID_PARAMETER;
    int old = open_path(since, ".raw");
    if (old < 0) return INVALID_PARAMETER;
    uint32_t room = *count;
    *count = 0;
    for (*processed = 0; *processed < length && *processed < ANSWER_MAX && *count < room; *processed += BLOCK) {
        uint64_t at = offset + *processed;
        if (pread(old, before, BLOCK, at) != pread(disk->raw, after, BLOCK, at) || memcmp(before, after, BLOCK)) {
            ranges[(*count)++] = (struct range){at, BLOCK, 0};
        }
    }
    close(old);
    return 0;
}

int32_t CloseHandle(struct disk *disk) {
    close(disk->image);
    close(disk->raw);
    free(disk);
    return 1;
}
