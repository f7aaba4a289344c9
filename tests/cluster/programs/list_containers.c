// Prints the Engine API's list of containers, as a proxy that mounts the API socket sees it.
#include <stdio.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

int main(void) {
    struct sockaddr_un address = {AF_UNIX, "/docker.sock"};
    int fd = socket(AF_UNIX, SOCK_STREAM, 0);
    if (connect(fd, (struct sockaddr *)&address, sizeof address) != 0) {
        perror("failed to connect to /docker.sock");
        return 1;
    }

    dprintf(fd, "GET /containers/json HTTP/1.0\r\nHost: docker\r\n\r\n");
    char buffer[4096];
    for (ssize_t length; (length = read(fd, buffer, sizeof buffer)) > 0;)
        fwrite(buffer, 1, length, stdout);
    return 0;
}
