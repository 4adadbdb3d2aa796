/* Hides changes of the machine's network from Chromium, which loads this library with LD_PRELOAD.
 *
 * When any interface changes, for example because a container starts, Chromium cancels its waiting
 * requests with ERR_NETWORK_CHANGED, even those to 127.0.0.1. Without a routing socket, Chromium
 * assumes that the network is always there.
 */
#include <errno.h>
#include <linux/netlink.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

int socket(int domain, int type, int protocol) {
    if (domain == AF_NETLINK && protocol == NETLINK_ROUTE) {
        errno = EACCES;
        return -1;
    }
    return syscall(SYS_socket, domain, type, protocol);
}
