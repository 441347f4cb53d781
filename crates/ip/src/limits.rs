//! Capacities of the IP stack.

use super::nics::NIC_COUNT;
use rayos_dhcp::limits::LEASE_ROUTES_MAX;

limits! {
    /// Network interfaces: loopback, one per port for the kernel, and eight for tenants.
    INTERFACES_MAX = 1 + NIC_COUNT + 8;
    /// IPv4 addresses per interface.
    IPV4_ADDRESSES_MAX = 4;
    /// IPv6 addresses per interface: a link-local address, plus one for each advertised prefix.
    IPV6_ADDRESSES_MAX = 1 + ROUTERS_MAX * ROUTER_PREFIXES_MAX;
    /// Routers per interface. At the limit, a new router replaces one that has never responded.
    ROUTERS_MAX = 4;
    /// IPv6 prefixes per router: a global and a unique local prefix, plus the two that they replace.
    ROUTER_PREFIXES_MAX = 4;
    /// DNS servers learned from each router.
    ROUTER_NAME_SERVERS_MAX = 4;
    /// Routes across all interfaces, including those learned from DHCP and from IPv6 routers.
    ROUTES_MAX = INTERFACES_MAX * (2 + 2 * LEASE_ROUTES_MAX + ROUTERS_MAX * (1 + ROUTER_PREFIXES_MAX));
    /// Neighbour cache entries across all interfaces, resolved or not.
    NEIGHBOURS_MAX = 256;
    /// Neighbours being resolved at a time. The limit keeps an address scan from filling the cache.
    NEIGHBOURS_INCOMPLETE_MAX = 64;
    /// Destinations for which a reduced path MTU is remembered.
    PATH_MTUS_MAX = 64;
    /// Frames queued on the loopback interface.
    LOOPBACK_FRAMES_MAX = 64;
    /// MTU of the loopback interface.
    LOOPBACK_FRAME_BYTES = 4096;
    /// Datagrams being reassembled or fragmented.
    REASSEMBLIES_MAX = 8;
    /// Size of a fragmented datagram in bytes, including its IP header.
    DATAGRAM_BYTES_MAX = 16 * 1024;
    /// Gaps in a datagram that is being reassembled.
    REASSEMBLY_HOLES_MAX = 16;
    /// ICMP errors sent per second (RFC 1812, RFC 4443).
    ICMP_ERRORS_PER_S = 100;
    /// UDP sockets: 24 for the kernel's services, 32 for load balancers, and one for each of their flows.
    UDP_SOCKETS_MAX = 24 + 32 + 256;
    /// Datagrams queued per UDP socket.
    UDP_QUEUE_MAX = 64;
    /// Datagrams queued across all UDP sockets.
    UDP_HELD_MAX = 128;
    /// Concurrent pings.
    PINGS_MAX = 8;
    /// Unanswered echo requests per ping.
    PING_OUTSTANDING_MAX = 32;
    /// DNS servers that the node can use.
    NAME_SERVERS_MAX = 8;
}
