// Stands in for the program of any image.
//
//   stand-in NAME [PORT/tcp | PORT/udp]...   answers each connection or datagram with "NAME PORT"
//   stand-in --get SOCKET PATH               prints the response to an HTTP request at a Unix socket
//   stand-in --request SOCKET LINE BODY      prints the status of a request such as "POST /a"
//   stand-in --follow SOCKET COUNT LINE      sends the request COUNT times, and reads the responses in the background

#include <netinet/in.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#define PORTS_MAX 256

static int check(int result, const char *what) {
    if (result < 0) {
        perror(what);
        exit(1);
    }
    return result;
}

static int connect_to(const char *path) {
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    strncpy(address.sun_path, path, sizeof address.sun_path - 1);
    int server = check(socket(AF_UNIX, SOCK_STREAM, 0), "socket");
    check(connect(server, (struct sockaddr *)&address, sizeof address), path);
    return server;
}

static int get(const char *path, const char *target) {
    int server = connect_to(path);
    dprintf(server, "GET %s HTTP/1.1\r\nHost: docker\r\nConnection: close\r\n\r\n", target);

    char buffer[4096];
    for (int count; (count = check(read(server, buffer, sizeof buffer), "read"));) {
        fwrite(buffer, 1, count, stdout);
    }
    return 0;
}

static int send_request(const char *path, const char *line, const char *body) {
    // A refused connection may be closed before the request is written.
    signal(SIGPIPE, SIG_IGN);
    int server = connect_to(path);
    dprintf(server, "%s HTTP/1.1\r\nHost: docker\r\nContent-Length: %zu\r\n\r\n%s", line, strlen(body), body);
    return server;
}

// Returns 0 if the connection closes first. The status 200 counts only once the body has begun.
static int read_status(int server) {
    char text[4096] = {0};
    for (int length = 0, count; (count = read(server, text + length, sizeof text - 1 - length)) > 0;) {
        length += count;
        char *end = strstr(text, "\r\n\r\n");
        int status = atoi(text + strlen("HTTP/1.1 "));
        if (end && (status != 200 || end + 4 < text + length)) {
            return status;
        }
    }
    return 0;
}

_Noreturn static void follow(const char *path, int count, const char *line) {
    struct pollfd fds[count];
    for (int i = 0; i < count; i++) {
        fds[i] = (struct pollfd){.fd = send_request(path, line, ""), .events = POLLIN};
    }

    int served = 0;
    for (int i = 0; i < count; i++) {
        served += read_status(fds[i].fd) == 200;
    }
    dprintf(STDOUT_FILENO, "%d of %d streams\n", served, count);

    check(daemon(0, 0), "daemon");
    for (char buffer[4096];;) {
        poll(fds, count, -1);
        for (int i = 0; i < count; i++) {
            if (fds[i].revents && read(fds[i].fd, buffer, sizeof buffer) <= 0) {
                close(fds[i].fd);
                fds[i].fd = -1;
            }
        }
    }
}

static int open_port(const char *port) {
    int is_udp = strstr(port, "udp") != NULL;
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(atoi(port))};
    int fd = check(socket(AF_INET, is_udp ? SOCK_DGRAM : SOCK_STREAM, 0), "socket");
    check(bind(fd, (struct sockaddr *)&address, sizeof address), port);
    if (!is_udp) {
        check(listen(fd, 16), port);
    }
    return fd;
}

static void answer(int fd, const char *name, const char *port) {
    char text[256];
    int length = snprintf(text, sizeof text, "%s %d\n", name, atoi(port));

    if (strstr(port, "udp")) {
        struct sockaddr_in client;
        socklen_t size = sizeof client;
        recvfrom(fd, NULL, 0, 0, (struct sockaddr *)&client, &size);
        sendto(fd, text, length, 0, (struct sockaddr *)&client, size);
    } else {
        int client = accept(fd, NULL, NULL);
        send(client, text, length, MSG_NOSIGNAL);
        close(client);
    }
}

int main(int argc, char **argv) {
    if (argc == 4 && strcmp(argv[1], "--get") == 0) {
        return get(argv[2], argv[3]);
    }
    if (argc == 5 && strcmp(argv[1], "--request") == 0) {
        printf("status %d\n", read_status(send_request(argv[2], argv[3], argv[4])));
        return 0;
    }
    if (argc == 5 && strcmp(argv[1], "--follow") == 0) {
        follow(argv[2], atoi(argv[3]), argv[4]);
    }

    char **ports = argv + 2;
    int count = argc - 2 < PORTS_MAX ? argc - 2 : PORTS_MAX;
    struct pollfd fds[PORTS_MAX];
    for (int i = 0; i < count; i++) {
        fds[i] = (struct pollfd){.fd = open_port(ports[i]), .events = POLLIN};
    }

    for (;;) {
        poll(fds, count, -1);
        for (int i = 0; i < count; i++) {
            if (fds[i].revents) {
                answer(fds[i].fd, argv[1], ports[i]);
            }
        }
    }
}
