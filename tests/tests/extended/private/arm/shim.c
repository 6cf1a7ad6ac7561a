// Preloaded into an emulated mesh30k, to make up for two things that qemu-user lacks. See emulate.sh.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <spawn.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

static int is_worker;
static long (*real_syscall)(long, ...);
static int (*real_execvp)(const char *, char *const[]);
static __typeof__(posix_spawnp) *real_spawnp;

__attribute__((constructor)) static void start(int argc, char **argv) {
    // Children are programs of the host's architecture.
    unsetenv("LD_PRELOAD");
    is_worker = argc > 1 && strcmp(argv[1], "sandbox-worker") == 0;
    real_syscall = dlsym(RTLD_NEXT, "syscall");
    real_execvp = dlsym(RTLD_NEXT, "execvp");
    real_spawnp = dlsym(RTLD_NEXT, "posix_spawnp");
}

// Without binfmt_misc, the kernel cannot start the emulated program, so the program starts the script that emulates it.
static const char *startable(const char *path) {
    return strcmp(path, "/proc/self/exe") == 0 || strcmp(path, PROGRAM) == 0 ? SCRIPT : path;
}

int execvp(const char *path, char *const argv[]) {
    return real_execvp(startable(path), argv);
}

int posix_spawnp(pid_t *pid, const char *path, const posix_spawn_file_actions_t *actions,
                 const posix_spawnattr_t *attributes, char *const argv[], char *const envp[]) {
    return real_spawnp(pid, startable(path), actions, attributes, argv, envp);
}

// qemu-user has no seccomp, and a sandbox worker refuses to run without it. So tell the worker that its filter is installed.
long syscall(long number, ...) {
    long args[6];
    va_list list;
    va_start(list, number);
    for (int index = 0; index < 6; index++) args[index] = va_arg(list, long);
    va_end(list);
    long result = real_syscall(number, args[0], args[1], args[2], args[3], args[4], args[5]);
    return is_worker && number == SYS_seccomp && result == -1 && errno == ENOSYS ? 0 : result;
}
