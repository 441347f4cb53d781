//! Capacities of the boot settings.

limits! {
    /// Precompiled programs that the settings can allow; the node compiles all other programs itself.
    NATIVE_PROGRAMS_MAX = 24;
    /// Host names of reverse proxies whose requests are not treated as cross-site.
    HOST_NAMES_MAX = 4;
    /// Bytes of an alert rule, which is a single line.
    ALERT_RULE_BYTES_MAX = 160;
    /// Alert rules in the settings; more can be added from the shell.
    ALERT_SETTINGS_MAX = 8;
    /// Bytes of the name of a time server in the configuration.
    TIME_SERVER_NAME_MAX = 64;
    /// Configuration problems that are listed; the others are counted.
    CONFIG_PROBLEMS_MAX = 8;
}
