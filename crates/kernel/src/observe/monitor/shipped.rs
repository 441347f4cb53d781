//! Built-in alert rules.

use crate::config::alert_rule::AlertRule;

/// The built-in rules, which `docs/guide/alerts.md` explains.
const RULES: [&str; 19] = [
    "memory-low memory_free_bytes < 5% of memory_total_bytes for 1m until 8% critical after 10m",
    "heap-full heap_used_bytes > 90% of heap_total_bytes for 30s until 85% critical after 10m",
    "disk-slow disk_latency > 200ms for 1m",
    "disk-errors disk_errors > 0/s quiet 10m",
    "packets-dropped interface_dropped_for_room > 1/s for 30s",
    "ticks-slow ticks_slow > 5/s for 1m",
    "table-full limit_refused > 0/s quiet 5m info",
    "files-full files_free_bytes < 5% of files_total_bytes for 1m",
    "store-full store_used_bytes > 90% of store_limit_bytes until 85%",
    "store-stopped store_replicas_stopped > 0 critical",
    "clock-skew store_clock_skew > 5s for 30s",
    "node-lost cluster_nodes_gone > 0 for 15s quiet 10s",
    "leader-lost raft_leader < 1 for 15s quiet 10s critical",
    "traces-lost otlp_spans_dropped > 0/s quiet 10m",
    "logs-lost syslog_dropped > 0/s quiet 10m",
    "service-down schedule_replicas_ready < 1 for 1m quiet 10s critical",
    "tpm-failed tpm_has_failed > 0 for 15s critical",
    "audit-broken audit_is_broken > 0 critical",
    "threat threat_alerts > 0/s quiet 10m info",
];

pub(super) fn rules() -> impl Iterator<Item = AlertRule> {
    RULES.iter().filter_map(|rule| AlertRule::parse(rule).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_shipped_rule_is_valid_and_explained() {
        assert_eq!(rules().count(), RULES.len());
        let page = include_str!("../../../../../docs/guide/alerts.md");
        for rule in rules() {
            let row = std::format!("| `{}` | `{}` |", rule.name, rule.text);
            assert!(page.contains(&row), "{row}");
        }
    }
}
