// The server of tests/networks/flows. It listens on port 7000 of both IP versions.
//
// It answers each datagram with its host name. Over TCP, it reads lines:
//
//   ask      answers with the host name
//   late     does so after LATE_SECONDS
//   wait     never answers, and keeps the connection open even after the client's FIN
//   GET ...  answers an HTTP request. After an upgrade, the client sends lines again
//   POST ... never answers

#define _GNU_SOURCE
#include <netinet/in.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <strings.h>
#include <unistd.h>

// Longer than Linux tracks a connection by default once it has seen one FIN, or two.
#define LATE_SECONDS 125

static const int ON = 1;
static char name[66];

static int open_port(int type) {
    struct sockaddr_in6 any = {.sin6_family = AF_INET6, .sin6_port = htons(7000)};
    int fd = socket(AF_INET6, type, 0);
    if (bind(fd, (struct sockaddr *)&any, sizeof any) != 0) _exit(1);
    return fd;
}

// The container has several addresses, so each reply names the one that the datagram was sent to.
static void answer_datagrams(int fd) {
    setsockopt(fd, IPPROTO_IPV6, IPV6_RECVPKTINFO, &ON, sizeof ON);
    for (;;) {
        struct sockaddr_in6 client;
        struct cmsghdr control[8];
        char request[64];
        struct iovec data = {request, sizeof request};
        struct msghdr message = {&client, sizeof client, &data, 1, control, sizeof control, 0};
        if (recvmsg(fd, &message, 0) < 0) continue;
        data = (struct iovec){name, strlen(name)};
        sendmsg(fd, &message, 0);
    }
}

static int starts(const char *line, const char *prefix) {
    return strncasecmp(line, prefix, strlen(prefix)) == 0;
}

static void answer_lines(int fd) {
    FILE *input = fdopen(fd, "r");
    const char *response = "";
    int waits = 0;
    for (char line[1024]; fgets(line, sizeof line, input);) {
        if (starts(line, "late")) sleep(LATE_SECONDS);
        if (starts(line, "ask") || starts(line, "late")) dprintf(fd, "%s", name);
        if (starts(line, "wait")) waits = 1;
        if (starts(line, "GET ")) response = "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
        if (starts(line, "POST ")) response = "";
        if (starts(line, "Upgrade:"))
            response = "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
        if (starts(line, "\r\n")) dprintf(fd, "%s", response);
    }
    if (waits) pause();
}

int main(void) {
    // The first process of a container ignores signals that it does not handle.
    signal(SIGTERM, _exit);
    signal(SIGCHLD, SIG_IGN);
    gethostname(name, sizeof name - 2);
    strcat(name, "\n");

    int datagrams = open_port(SOCK_DGRAM), listener = open_port(SOCK_STREAM);
    if (fork() == 0) answer_datagrams(datagrams);
    listen(listener, 128);
    for (;;) {
        int fd = accept(listener, NULL, NULL);
        if (fd >= 0 && fork() == 0) {
            answer_lines(fd);
            _exit(0);
        }
        close(fd);
    }
}
