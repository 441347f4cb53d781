//! Capacities of the boot settings.

limits! {
    /// Bytes of memory for all TLS connections. It follows memory, and `limit=` sets it.
    TLS_BYTES_MAX = 4 << 30;
    /// Connections tracked for routing and NAT. It follows memory, and `limit=` sets it.
    ROUTED_CONNECTIONS_MAX = 64 * 1024;
    /// Flows of Linux containers. A node has as many as `ROUTED_CONNECTIONS_MAX`.
    CONTAINER_FLOWS_MAX = ROUTED_CONNECTIONS_MAX;
    /// Connections to the Docker API. It follows memory, and `limit=` sets it.
    DOCKER_CONNECTIONS_MAX = 512;
    /// Precompiled programs that the settings can allow. The node compiles all other programs itself.
    NATIVE_PROGRAMS_MAX = 24;
    /// Reverse proxy host names in the settings. Requests for these hosts are not treated as cross-site.
    HOST_NAMES_MAX = 4;
    /// Alert rules in the settings; more can be added from the shell.
    ALERT_SETTINGS_MAX = 8;
    /// Configuration problems that are listed. Further problems are only counted.
    CONFIG_PROBLEMS_MAX = 8;
}
