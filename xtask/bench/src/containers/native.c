// native PORT: the handler as a function of a native server, in namespaces and a root of its own.
// That is a part of what Docker does with --network host: there is no daemon, cgroup or layered image.
#define _GNU_SOURCE
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

int serve(int port);

const char *handle(const char *path) {
    static char output[1024];
    snprintf(output, sizeof output, "Content-Type: text/plain\r\n\r\nhello from %s\n", path);
    return output;
}

int main(int count, char **words) {
    if (count != 2 || unshare(CLONE_NEWNS | CLONE_NEWPID | CLONE_NEWIPC | CLONE_NEWUTS) || chroot("/run")) return 1;
    return fork() ? 0 : serve(atoi(words[1]));
}
