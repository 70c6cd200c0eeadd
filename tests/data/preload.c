// Lets a program run at another time and on other ports than its data names. See README.md.

#include <netinet/in.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static long setting(const char *name) { return atol(getenv(name)); }

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (result == 0 && clock == CLOCK_REALTIME) time->tv_sec += setting("CLOCK_OFFSET_S");
    return result;
}

// The stored members have the ports 1 and 2.
int connect(int socket, const struct sockaddr *address, socklen_t length) {
    if (address->sa_family != AF_INET) return syscall(SYS_connect, socket, address, length);
    struct sockaddr_in target = *(const struct sockaddr_in *)address;
    if (target.sin_port == htons(1)) target.sin_port = htons(setting("QUEUE_PORT"));
    else if (target.sin_port == htons(2)) target.sin_port = htons(setting("APP_PORT"));
    return syscall(SYS_connect, socket, &target, sizeof target);
}
