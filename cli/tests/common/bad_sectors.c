/* Is loaded before the C library, and gives EIO for bad sectors. A file `$TEST_BAD_SECTORS/INODE` has the offset of one.
 * With the name `INODE.once`, the next read of that offset returns a wrong bit instead. */
#define _GNU_SOURCE
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

/* The index of the noted byte within this read, or -1. */
static long noted_byte(int fd, size_t length, int is_once) {
    struct stat file;
    char name[4096];
    long offset = -1;
    if (fstat(fd, &file) || !S_ISREG(file.st_mode) || file.st_nlink < 2) return -1;
    snprintf(name, sizeof name, "%s/%lu%s", getenv("TEST_BAD_SECTORS"), (unsigned long)file.st_ino, is_once ? ".once" : "");
    FILE *note = fopen(name, "re");
    if (!note) return -1;
    if (fscanf(note, "%ld", &offset) != 1) abort();
    fclose(note);
    offset -= lseek(fd, 0, SEEK_CUR);
    if (offset < 0 || offset >= (long)length || (is_once && unlink(name))) return -1;
    return offset;
}

ssize_t read(int fd, void *buffer, size_t length) {
    if (noted_byte(fd, length, 0) >= 0) {
        errno = EIO;
        return -1;
    }
    long wrong = noted_byte(fd, length, 1);
    ssize_t count = syscall(SYS_read, fd, buffer, length);
    if (wrong >= 0 && wrong < count) ((char *)buffer)[wrong] ^= 1;
    return count;
}
