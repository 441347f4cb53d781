//! Capacities of the IP stack.

use rayos_dhcp::limits::LEASE_ROUTES_MAX;
use rayos_drivers::limits::NETWORK_PORTS_MAX;

limits! {
    /// Network interfaces: loopback, one per port for the kernel, and eight for tenants.
    INTERFACES_MAX = 1 + NETWORK_PORTS_MAX + 8;
    /// IPv4 addresses of an interface.
    IPV4_ADDRESSES_MAX = 4;
    /// IPv6 addresses of one interface: link-local, and one for each prefix of each router.
    IPV6_ADDRESSES_MAX = 1 + ROUTERS_MAX * ROUTER_PREFIXES_MAX;
    /// Routers per interface; when the table is full, a new router replaces one that has never responded.
    ROUTERS_MAX = 4;
    /// Prefixes per router: enough for a global and a unique local prefix, and their predecessors.
    ROUTER_PREFIXES_MAX = 4;
    /// Name servers of one router.
    ROUTER_NAME_SERVERS_MAX = 4;
    /// Routes across all interfaces: DHCP routes, plus a default route and prefix routes for each router.
    ROUTES_MAX = INTERFACES_MAX * (2 + 2 * LEASE_ROUTES_MAX + ROUTERS_MAX * (1 + ROUTER_PREFIXES_MAX));
    /// Neighbour cache entries across all interfaces, resolved or not.
    NEIGHBOURS_MAX = 256;
    /// Unresolved neighbours; a scan of unknown addresses cannot fill the table.
    NEIGHBOURS_ASKED_MAX = 64;
    /// Destinations with a path MTU below that of the interface.
    PATH_MTUS_MAX = 64;
    /// Frames queued on the loopback interface.
    LOOPBACK_FRAMES_MAX = 64;
    /// MTU of the loopback interface.
    LOOPBACK_FRAME_BYTES = 4096;
    /// Datagrams being reassembled or fragmented.
    REASSEMBLIES_MAX = 8;
    /// Bytes of a fragmented datagram, including its IP header.
    DATAGRAM_BYTES_MAX = 16 * 1024;
    /// Gaps in a datagram that is being reassembled.
    REASSEMBLY_PIECES_MAX = 16;
    /// Extension headers of an IPv6 packet.
    EXTENSION_HEADERS_MAX = 8;
    /// ICMP errors sent per second (RFC 1812, RFC 4443).
    ICMP_ERRORS_PER_S = 100;
    /// UDP sockets: 32 for the kernel's services, and one for each flow of a load balancer.
    UDP_SOCKETS_MAX = 32 + 256;
    /// Datagrams queued per socket; half the number of frames that a port can deliver in one tick.
    UDP_QUEUE_MAX = 64;
    /// Datagrams queued at all sockets.
    UDP_HELD_MAX = 128;
    /// Concurrent pings.
    PINGS_MAX = 8;
    /// Unanswered echo requests of one ping.
    PING_OUTSTANDING_MAX = 32;
    /// Name servers.
    NAME_SERVERS_MAX = 8;
    /// Connections of the test services echo, discard and chargen.
    SERVICE_CONNECTIONS_MAX = 64;
}
