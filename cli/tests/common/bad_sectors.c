/* Is loaded before the C library, and gives EIO for bad sectors. A file `$TEST_BAD_SECTORS/INODE` has the offset of one. */
#define _GNU_SOURCE
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static long bad_offset(int fd) {
    struct stat file;
    char name[4096];
    long offset = -1;
    if (fstat(fd, &file) || !S_ISREG(file.st_mode) || file.st_nlink < 2) return -1;
    snprintf(name, sizeof name, "%s/%lu", getenv("TEST_BAD_SECTORS"), (unsigned long)file.st_ino);
    FILE *note = fopen(name, "re");
    if (!note) return -1;
    if (fscanf(note, "%ld", &offset) != 1) abort();
    fclose(note);
    return offset;
}

ssize_t read(int fd, void *buffer, size_t length) {
    long bad = bad_offset(fd);
    if (bad >= 0) {
        long start = lseek(fd, 0, SEEK_CUR);
        if (start <= bad && bad < start + (long)length) {
            errno = EIO;
            return -1;
        }
    }
    return syscall(SYS_read, fd, buffer, length);
}
