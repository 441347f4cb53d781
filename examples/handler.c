// An HTTP handler (--handler cgi). The request is in the environment, and what is printed is the response.
#include <stdio.h>
#include <stdlib.h>

int main(void) {
    printf("Content-Type: text/plain\r\n\r\nhello from %s\n", getenv("PATH_INFO"));
    return 0;
}
