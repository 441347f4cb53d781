// The least that an HTTP server can do around a handler: one thread, epoll, one read and one write a request.
#define _GNU_SOURCE
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/epoll.h>
#include <unistd.h>

// Returns what a CGI program would print.
const char *handle(const char *path);

static int answer(int client) {
    char request[4096], response[4096];
    ssize_t count = read(client, request, sizeof request - 1);
    if (count <= 0) return 0;
    request[count] = 0;
    strtok(request, " ");
    const char *path = strtok(NULL, " ");
    const char *output = path ? handle(path) : "", *body = strstr(output, "\r\n\r\n");
    if (!body) return 0;
    count = sprintf(response, "HTTP/1.1 200 OK\r\nContent-Length: %zu\r\n%.2048s", strlen(body + 4), output);
    return write(client, response, count) == count;
}

int serve(int port) {
    int on = 1, listener = socket(AF_INET, SOCK_STREAM, 0), poller = epoll_create1(0);
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(port)};
    signal(SIGPIPE, SIG_IGN);
    setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
    setsockopt(listener, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    if (bind(listener, (struct sockaddr *)&address, sizeof address) || listen(listener, 128)) return 1;
    dprintf(1, "listening\n");
    epoll_ctl(poller, EPOLL_CTL_ADD, listener, &(struct epoll_event){EPOLLIN, {.fd = listener}});
    for (struct epoll_event events[64];;) {
        for (int left = epoll_wait(poller, events, 64, -1); left > 0; left--) {
            int ready = events[left - 1].data.fd;
            if (ready == listener) {
                int client = accept(listener, NULL, NULL);
                epoll_ctl(poller, EPOLL_CTL_ADD, client, &(struct epoll_event){EPOLLIN, {.fd = client}});
            } else if (!answer(ready)) {
                close(ready);
            }
        }
    }
}
