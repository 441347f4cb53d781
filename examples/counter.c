// A web server that counts its requests in memory, all of them and those of each connection.
// After `cargo xtask migratable`, it keeps both counts when it migrates.
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

enum { PLACES = 41 };

int main(int argc, char **argv) {
    // The argument is how many MiB it fills, as a cache would. Each request checks and changes a byte of them.
    size_t size = argc > 1 ? (size_t)atoi(argv[1]) << 20 : 4096;
    unsigned char *cache = malloc(size);
    if (!cache) return 1;
    memset(cache, 1, size);
    struct pollfd open[PLACES] = {{.fd = 3, .events = POLLIN}};
    unsigned counts[PLACES], total = 0, used = 1, pages = size / 4096;
    while (poll(open, used, -1) > 0) {
        for (unsigned place = used - 1; place > 0; place--) {
            char text[8192];
            if (!open[place].revents) continue;
            if (read(open[place].fd, text, sizeof text) <= 0) {
                close(open[place].fd);
                used--, open[place] = open[used], counts[place] = counts[used];
                continue;
            }
            if (cache[total % pages * 4096]++ != (unsigned char)(1 + total / pages)) abort();
            const char *page = "HTTP/1.1 200 OK\r\nContent-Length: 29\r\n\r\nvisits %10u %10u\n";
            write(open[place].fd, text, sprintf(text, page, ++total, ++counts[place]));
        }
        struct sockaddr peer;
        int client = open[0].revents ? accept(3, &peer, &(socklen_t){sizeof peer}) : -1;
        if (client >= 0) open[used] = (struct pollfd){.fd = client, .events = POLLIN}, counts[used++] = 0;
    }
    return 1;
}
