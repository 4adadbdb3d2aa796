/* slow_sync FILE COMMAND...: run COMMAND, and delay each of its syncs by the milliseconds in FILE.
 *
 * The chaos test preloads a library for this, but Go programs make their own system calls. A seccomp
 * filter catches those too, and hands each one to this process, which decides when it continues. */
#define _GNU_SOURCE
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

static int listener;
static const char *delay_path;

static void *hold_sync(void *argument) {
    struct seccomp_notif *call = argument;
    struct seccomp_notif_resp resume = {.id = call->id, .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};
    unsigned delay_ms;
    FILE *file = fopen(delay_path, "r");
    if (file) {
        if (fscanf(file, "%u", &delay_ms) == 1) usleep(1000 * delay_ms);
        fclose(file);
    }
    ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &resume);
    free(call);
    return NULL;
}

/* Each sync gets a thread, so that concurrent ones overlap as they would on a real disk. */
static void *receive_syncs(void *unused) {
    for (;;) {
        pthread_t thread;
        struct seccomp_notif *call = calloc(1, sizeof *call);
        if (ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, call)) {
            free(call);
            continue;
        }
        pthread_create(&thread, NULL, hold_sync, call);
        pthread_detach(thread);
    }
    return unused;
}

int main(int count, char **words) {
    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ, SYS_fsync, 2, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ, SYS_fdatasync, 1, 0),
        BPF_STMT(BPF_RET, SECCOMP_RET_ALLOW),
        BPF_STMT(BPF_RET, SECCOMP_RET_USER_NOTIF),
    };
    struct sock_fprog filter = {sizeof rules / sizeof *rules, rules};
    /* Without the second flag, every signal from Go's scheduler would restart the delay. */
    int flags = SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
    pthread_t thread;
    int status;

    if (count < 3) return 2;
    delay_path = words[1];
    listener = syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, &filter);
    if (listener < 0) {
        perror("slow_sync: seccomp");
        return 2;
    }
    if (!fork()) {
        close(listener);
        execv(words[2], words + 2);
        perror(words[2]);
        return 127;
    }
    pthread_create(&thread, NULL, receive_syncs, NULL);
    wait(&status);
    return WEXITSTATUS(status);
}
