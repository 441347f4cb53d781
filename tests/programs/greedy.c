// Takes all that it can get of what its argument names, prints how many KiB that were, and keeps trying.
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

static char block[65536];

static int take(const char *what, int fd) {
    if (!strcmp(what, "memory")) return __builtin_wasm_memory_grow(0, 1) != -1ul;
    if (strcmp(what, "cpu")) return write(fd, block, sizeof block) > 0;
    for (volatile int count = 0; count < 20000; count++) {}
    // A short sleep must not get a program around its limit.
    usleep(100);
    return 1;
}

int main(int count, char **words) {
    struct sockaddr peer;
    int fd = 1, blocks = 0;
    if (count != 2) return 2;
    if (!strcmp(words[1], "disk")) fd = open("/data/large", O_WRONLY | O_CREAT);
    if (!strcmp(words[1], "network")) fd = accept(3, &peer, &(socklen_t){sizeof peer});
    while (take(words[1], fd)) blocks++;
    fprintf(stderr, "%d\n", blocks * 64);
    for (;;) take(words[1], fd);
}
