// The server and client of differential/cases/traffic.txt.
//
//   peer serve NAME                 replies "NAME sees CLIENT_ADDRESS", by TCP and UDP:
//                                   port 80 on 0.0.0.0, port 81 on ::, port 82 on 127.0.0.1.
//                                   It also joins GROUP, and resolves *.outside.test to the address that asks.
//   peer [-1] tcp|udp HOST PORT     prints the reply, or "no reply"
//   peer [-1] group ADDRESS PORT    the same, for a broadcast or multicast address
//   peer [-1] lookup NAME           prints the sorted addresses of a name, or the name of an address
//
// A client tries for ten seconds. With -1, for cases that expect a failure, it tries for one.

#define _GNU_SOURCE
#include <arpa/inet.h>
#include <net/if.h>
#include <netdb.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define GROUP "239.1.2.3"
#define DOMAIN "\7outside\4test"
#define DNS_HEADER 12

static const int ON = 1;

static int listen_on(const char *address, const char *port, int type) {
    struct addrinfo hints = {.ai_socktype = type, .ai_flags = AI_NUMERICHOST}, *found;
    if (getaddrinfo(address, port, &hints, &found) != 0) return -1;
    int fd = socket(found->ai_family, type, 0);
    if (bind(fd, found->ai_addr, found->ai_addrlen) != 0) return -1;
    if (type == SOCK_STREAM) listen(fd, 64);
    else if (found->ai_family == AF_INET) setsockopt(fd, IPPROTO_IP, IP_PKTINFO, &ON, sizeof ON);
    return fd;
}

// Turns the query in `message` into its response, and returns the new length.
static size_t answer_dns(unsigned char *message, size_t length, const struct sockaddr_in *client) {
    if (length <= DNS_HEADER) return 0;
    size_t end = DNS_HEADER + strnlen((char *)message + DNS_HEADER, length - DNS_HEADER) + 5;
    if (end > length) return 0;
    int is_ours = memmem(message, end, DOMAIN, sizeof DOMAIN) != NULL;
    int has_record = is_ours && message[end - 3] == 1;
    const unsigned char header[] = {0x81, is_ours ? 0x80 : 0x83, 0, 1, 0, has_record, 0, 0, 0, 0};
    memcpy(message + 2, header, sizeof header);
    if (!has_record) return end;
    const unsigned char record[] = {0xc0, DNS_HEADER, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4};
    memcpy(message + end, record, sizeof record);
    memcpy(message + end + sizeof record, &client->sin_addr, 4);
    return end + sizeof record + 4;
}

static size_t greet(char *message, const char *name, const struct sockaddr_storage *client, socklen_t size) {
    char address[NI_MAXHOST] = "";
    getnameinfo((const struct sockaddr *)client, size, address, sizeof address, NULL, 0, NI_NUMERICHOST);
    return sprintf(message, "%.64s sees %.64s\n", name, strncmp(address, "::ffff:", 7) ? address : address + 7);
}

static _Noreturn void serve(const char *name) {
    enum { DNS, FIRST_UDP, FIRST_TCP = 4, COUNT = 7 };
    const char *addresses[] = {"0.0.0.0", "::", "127.0.0.1"}, *ports[] = {"80", "81", "82"};
    struct pollfd sockets[COUNT] = {{listen_on("0.0.0.0", "53", SOCK_DGRAM), POLLIN, 0}};
    for (int i = 0; i < 3; i++) {
        sockets[FIRST_UDP + i] = (struct pollfd){listen_on(addresses[i], ports[i], SOCK_DGRAM), POLLIN, 0};
        sockets[FIRST_TCP + i] = (struct pollfd){listen_on(addresses[i], ports[i], SOCK_STREAM), POLLIN, 0};
    }
    struct ip_mreqn group = {.imr_multiaddr = {inet_addr(GROUP)}, .imr_ifindex = if_nametoindex("eth0")};
    setsockopt(sockets[FIRST_UDP].fd, IPPROTO_IP, IP_ADD_MEMBERSHIP, &group, sizeof group);
    for (;;) {
        poll(sockets, COUNT, -1);
        for (int i = 0; i < COUNT; i++) {
            if (!sockets[i].revents) continue;
            char message[1024];
            struct sockaddr_storage client;
            struct sockaddr *from = (struct sockaddr *)&client;
            socklen_t size = sizeof client;
            if (i >= FIRST_TCP) {
                int connection = accept(sockets[i].fd, from, &size);
                if (connection < 0) continue;
                send(connection, message, greet(message, name, &client, size), MSG_NOSIGNAL);
                close(connection);
                continue;
            }
            // The reply carries the request's IP_PKTINFO, so it comes from the address that the client used.
            struct cmsghdr control[4];
            struct iovec data = {message, 512};
            struct msghdr datagram = {from, size, &data, 1, control, sizeof control, 0};
            ssize_t length = recvmsg(sockets[i].fd, &datagram, MSG_DONTWAIT);
            if (length < 0) continue;
            data.iov_len = i == DNS ? answer_dns((unsigned char *)message, length, (struct sockaddr_in *)from)
                                    : greet(message, name, &client, datagram.msg_namelen);
            sendmsg(sockets[i].fd, &datagram, 0);
        }
    }
}

// Returns whether a reply arrived.
static int ask(const char *protocol, const char *host, const char *port) {
    struct addrinfo hints = {.ai_socktype = strcmp(protocol, "tcp") ? SOCK_DGRAM : SOCK_STREAM}, *found;
    if (getaddrinfo(host, port, &hints, &found) != 0) return 0;
    int fd = socket(found->ai_family, found->ai_socktype, 0);
    const struct timeval timeout = {.tv_sec = 2};
    setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout);
    setsockopt(fd, SOL_SOCKET, SO_BROADCAST, &ON, sizeof ON);
    int is_sent = strcmp(protocol, "group") == 0
                      ? sendto(fd, "?", 1, 0, found->ai_addr, found->ai_addrlen) == 1
                      : connect(fd, found->ai_addr, found->ai_addrlen) == 0 &&
                            (found->ai_socktype == SOCK_STREAM || send(fd, "?", 1, 0) == 1);
    char reply[256];
    ssize_t length = is_sent ? recv(fd, reply, sizeof reply, 0) : 0;
    close(fd);
    return length > 0 && printf("%.*s", (int)length, reply);
}

static int compare(const void *left, const void *right) { return strcmp(left, right); }

// Returns whether the name or address is known.
static int lookup(const char *name) {
    struct addrinfo hints = {.ai_socktype = SOCK_STREAM}, *found;
    if (getaddrinfo(name, NULL, &hints, &found) != 0) return 0;
    int flags = inet_addr(name) != INADDR_NONE || strchr(name, ':') ? NI_NAMEREQD : NI_NUMERICHOST;
    char results[16][NI_MAXHOST];
    size_t count = 0;
    for (; found && count < 16; found = found->ai_next)
        count += getnameinfo(found->ai_addr, found->ai_addrlen, results[count], NI_MAXHOST, NULL, 0, flags) == 0;
    qsort(results, count, NI_MAXHOST, compare);
    for (size_t i = 0; i < count; i++) puts(results[i]);
    return count > 0;
}

static void give_up(int number) {
    (void)number;
    _exit(write(STDOUT_FILENO, "no reply\n", 9) != 9);
}

int main(int count, char **words) {
    if (count == 3 && strcmp(words[1], "serve") == 0) serve(words[2]);
    int is_short = count > 1 && strcmp(words[1], "-1") == 0;
    words += is_short;
    count -= is_short;
    if (count != 3 && count != 4) return 2;
    signal(SIGALRM, give_up);
    alarm(is_short ? 1 : 10);
    while (!(count == 3 ? lookup(words[2]) : ask(words[1], words[2], words[3]))) usleep(50000);
    alarm(0);
    return 0;
}
