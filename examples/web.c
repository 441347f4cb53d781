// A web server. The node opens the port, and the program finds it as descriptor 3.
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

int main(void) {
    struct sockaddr peer;
    socklen_t size = sizeof peer;
    for (int client; (client = accept(3, &peer, &size)) >= 0; close(client)) {
        char request[8192];
        if (read(client, request, sizeof request) <= 0) continue;
        const char *page = "HTTP/1.0 200 OK\r\nContent-Type: text/html\r\n\r\n<h1>hello from C</h1>\n";
        write(client, page, strlen(page));
    }
    perror("accept");
    return 1;
}
