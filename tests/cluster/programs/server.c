// An HTTP server that does nothing to help an update: it listens only after two seconds, and exits at once on SIGTERM.
// The path /slow is answered after three seconds. After an upgrade request for /echo, it returns the bytes that it receives.
#include <arpa/inet.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

static void stop(int signal) { _exit(0); }

static int reply(long client, const char *text) { return write(client, text, strlen(text)) > 0; }

// Reads a request without a body.
static int read_head(long client, char *head, size_t size) {
    size_t length = 0;
    do {
        ssize_t count = read(client, head + length, size - length - 1);
        if (count <= 0) return 0;
        head[length += count] = 0;
    } while (!strstr(head, "\r\n\r\n"));
    return 1;
}

static void *serve(void *argument) {
    long client = (long)argument;
    char head[4096];
    while (read_head(client, head, sizeof head)) {
        if (strstr(head, " /echo ")) {
            reply(client, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n");
            for (ssize_t count; (count = read(client, head, sizeof head)) > 0 && write(client, head, count) > 0;) {}
            break;
        }
        if (strstr(head, " /slow ")) sleep(3);
        if (!reply(client, "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\ntask: ok\n")) break;
    }
    close(client);
    return NULL;
}

int main(void) {
    signal(SIGTERM, stop);
    signal(SIGPIPE, SIG_IGN);
    sleep(2);
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(8000)};
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    if (bind(listener, (struct sockaddr *)&address, sizeof address) || listen(listener, 1024)) return perror("listen"), 1;
    for (;;) {
        pthread_t thread;
        long client = accept(listener, NULL, NULL);
        if (client >= 0 && !pthread_create(&thread, NULL, serve, (void *)client)) pthread_detach(thread);
    }
}
