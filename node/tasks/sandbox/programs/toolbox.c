// Small commands for testing the sandbox and the task service. README.md describes them.

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

extern char **environ;
static char buffer[65536];

static void write_all(int fd, const char *bytes, size_t length) {
    while (length > 0) {
        ssize_t written = write(fd, bytes, length);
        if (written <= 0) _Exit(1);
        bytes += written, length -= written;
    }
}

static void print(int fd, const char *text) { write_all(fd, text, strlen(text)); }

static void print_line(int fd, char **words) {
    for (; *words; words++) print(fd, *words), print(fd, words[1] ? " " : "");
    print(fd, "\n");
}

static _Noreturn void fail(const char *subject) {
    const char *reason = strerror(errno);
    print(2, "toolbox: "), print(2, subject), print(2, ": "), print(2, reason), print(2, "\n");
    _Exit(1);
}

static int open_file(const char *path, int flags) {
    int fd = open(path, flags, 0666);
    if (fd < 0) fail(path);
    return fd;
}

static void copy(int from, int to, int to_upper) {
    for (ssize_t count; (count = read(from, buffer, sizeof buffer)) != 0;) {
        if (count < 0) fail("read");
        for (ssize_t i = 0; to_upper && i < count; i++) {
            if (buffer[i] >= 'a' && buffer[i] <= 'z') buffer[i] -= 'a' - 'A';
        }
        write_all(to, buffer, count);
    }
    close(from);
}

static void list(const char *path) {
    DIR *dir = opendir(path);
    if (!dir) fail(path);
    for (struct dirent *entry; (entry = readdir(dir));) {
        if (strcmp(entry->d_name, ".") && strcmp(entry->d_name, "..")) print(1, entry->d_name), print(1, "\n");
    }
}

static volatile uint32_t sink;

// Uses about one million fuel.
static void spin(void) {
#pragma clang loop unroll(disable)
    for (uint32_t i = 0; i < 100000; i++) sink = i;
}

static void allocate(int mib) {
    for (int i = 0; i < mib; i++) {
        volatile char *memory = malloc(1 << 20);
        if (!memory) fail("alloc");
        for (int at = 0; at < 1 << 20; at += 4096) memory[at] = 1;
    }
}

// The volatile pointer keeps the compiler from turning the recursion into a loop.
static int recurse(int depth) {
    static int (*volatile self)(int) = recurse;
    return self(depth + 1) + 1;
}

static void print_number(uint64_t number, unsigned base, int digits_min) {
    if (number >= base || digits_min > 1) print_number(number / base, base, digits_min - 1);
    write_all(1, &"0123456789abcdef"[number % base], 1);
}

static void print_random(void) {
    uint64_t words[2];
    if (getentropy(words, sizeof words)) fail("random");
    print_number(words[0], 16, 16), print_number(words[1], 16, 16), print(1, "\n");
}

static void print_clock(void) {
    struct timespec now;
    if (clock_gettime(CLOCK_REALTIME, &now)) fail("clock");
    print_number(now.tv_sec * 1000000000ull + now.tv_nsec, 10, 1), print(1, "\n");
}

int main(int argc, char **argv) {
#define IS(name, arguments_min) (argc >= 2 + arguments_min && strcmp(argv[1], name) == 0)
    if (IS("cat", 1)) for (int i = 2; i < argc; i++) copy(open_file(argv[i], O_RDONLY), 1, 0);
    else if (IS("cat", 0)) copy(0, 1, 0);
    else if (IS("echo", 0)) print_line(1, argv + 2);
    else if (IS("stderr", 0)) print_line(2, argv + 2);
    else if (IS("true", 0)) return 0;
    else if (IS("exit", 1)) return atoi(argv[2]);
    else if (IS("upper", 0)) copy(0, 1, 1);
    else if (IS("cp", 2)) {
        int from = open_file(argv[2], O_RDONLY);
        copy(from, open_file(argv[3], O_WRONLY | O_CREAT | O_TRUNC), 0);
    } else if (IS("ls", 1)) list(argv[2]);
    else if (IS("spin", 1)) {
        for (int millions = atoi(argv[2]); millions > 0; millions--) spin();
        copy(0, 1, 0);
    } else if (IS("loop", 0)) for (;;) spin();
    else if (IS("alloc", 1)) allocate(atoi(argv[2]));
    else if (IS("recurse", 0)) return recurse(0);
    else if (IS("flood", 0)) for (memset(buffer, 'x', 1024);;) write_all(1, buffer, 1024);
    else if (IS("env", 0)) for (char **entry = environ; *entry; entry++) print(1, *entry), print(1, "\n");
    else if (IS("random", 0)) print_random();
    else if (IS("clock", 0)) print_clock();
    else if (IS("abort", 0)) abort();
    else return print(2, "toolbox: unknown command or missing argument\n"), 2;
    return 0;
}
