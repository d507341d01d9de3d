// Process 1 of a container. It runs its arguments as a command, passes signals on to that command, and reaps orphans.
// It exits with the command's code, or with 128 plus the signal that ended the command.
//
// An image may have any C library or none, so this uses only the constants of the headers.

#include <errno.h>
#include <signal.h>
#include <sys/syscall.h>
#include <sys/wait.h>

// The exit codes are Docker's.
enum { SETUP_FAILED = 125, CANNOT_EXECUTE = 126, NOT_FOUND = 127, PATH_BYTES_MAX = 4096 };

// Makes a system call. An error is a negative number.
__attribute__((visibility("hidden"))) long kernel(long number, long first, long second, long third, long fourth);

#if defined(__x86_64__)
__asm__(".pushsection .text; .globl _start, kernel\n"
        "_start: mov %rsp, %rdi; call run\n"
        "kernel: mov %rdi, %rax; mov %rsi, %rdi; mov %rdx, %rsi; mov %rcx, %rdx; mov %r8, %r10; syscall; ret\n"
        ".popsection");
#elif defined(__aarch64__)
__asm__(".pushsection .text; .balign 4; .globl _start, kernel\n"
        "_start: mov x0, sp; bl run\n"
        "kernel: mov x8, x0; mov x0, x1; mov x1, x2; mov x2, x3; mov x3, x4; svc #0; ret\n"
        ".popsection");
#else
#error "sandboxes need x86-64 or arm64"
#endif

// The number of bytes before the first `stop`, or before the end.
static long span(const char *text, char stop) {
    long length = 0;
    while (text[length] && text[length] != stop) length++;
    return length;
}

static void fail(const char *program, const char *cause, int code) {
    kernel(SYS_write, 2, (long)program, span(program, 0), 0);
    kernel(SYS_write, 2, (long)cause, span(cause, 0), 0);
    kernel(SYS_exit_group, code, 0, 0, 0);
}

static const char *search_path(char **environment) {
    for (; *environment; environment++) {
        int matched = 0;
        while (matched < 5 && (*environment)[matched] == "PATH="[matched]) matched++;
        if (matched == 5) return *environment + matched;
    }
    return "/usr/local/bin:/usr/bin:/bin";
}

// Like execvp(3). It returns the error.
static long execute(char **command, char **environment) {
    static char path[PATH_BYTES_MAX];
    const char *name = command[0];
    long name_bytes = span(name, 0), error = -ENOENT;
    if (span(name, '/') < name_bytes) return kernel(SYS_execve, (long)name, (long)command, (long)environment, 0);
    for (const char *rest = search_path(environment);; rest++) {
        long directory_bytes = span(rest, ':');
        if (directory_bytes + name_bytes + 2 <= PATH_BYTES_MAX) {
            char *end = path;
            for (long index = 0; index < directory_bytes; index++) *end++ = rest[index];
            if (directory_bytes > 0) *end++ = '/';
            for (long index = 0; index <= name_bytes; index++) *end++ = name[index];
            long result = kernel(SYS_execve, (long)path, (long)command, (long)environment, 0);
            if (result != -ENOENT && result != -ENOTDIR) error = result;
        }
        rest += directory_bytes;
        if (!*rest) return error;
    }
}

// The stack has the number of arguments, the arguments and the variables. Each list ends with a null pointer.
void run(char **stack) {
    char **command = stack + 2, **environment = command + (long)stack[0];
    if (!command[0]) fail("init", ": no command was given\n", SETUP_FAILED);
    unsigned long all_signals = ~0UL, earlier_mask = 0;
    kernel(SYS_rt_sigprocmask, SIG_SETMASK, (long)&all_signals, (long)&earlier_mask, sizeof all_signals);
    long child = kernel(SYS_clone, SIGCHLD, 0, 0, 0);
    if (child < 0) fail(command[0], ": its process cannot be created\n", SETUP_FAILED);
    if (child == 0) {
        // In this process's group, the command would get a signal to its group twice.
        kernel(SYS_setsid, 0, 0, 0, 0);
        kernel(SYS_rt_sigprocmask, SIG_SETMASK, (long)&earlier_mask, 0, sizeof earlier_mask);
        long error = execute(command, environment);
        if (error == -ENOENT) fail(command[0], ": executable file not found, or its interpreter is missing\n", NOT_FOUND);
        if (error == -EACCES) fail(command[0], ": permission denied; make it executable\n", CANNOT_EXECUTE);
        fail(command[0], ": cannot be executed; check its architecture, or its #! line\n", CANNOT_EXECUTE);
    }
    for (;;) {
        // Freezing interrupts the wait.
        long received = kernel(SYS_rt_sigtimedwait, (long)&all_signals, 0, 0, sizeof all_signals);
        if (received > 0 && received != SIGCHLD) kernel(SYS_kill, child, received, 0, 0);
        int status = 0;
        for (long ended; (ended = kernel(SYS_wait4, -1, (long)&status, WNOHANG, 0)) > 0;) {
            if (ended != child) continue;
            kernel(SYS_exit_group, WIFEXITED(status) ? WEXITSTATUS(status) : 128 + WTERMSIG(status), 0, 0, 0);
        }
    }
}
