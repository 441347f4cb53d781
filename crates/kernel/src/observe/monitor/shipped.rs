//! Built-in alert rules.

use rayos_monitoring::alert::rule::AlertRule;

/// The built-in rules, each with what is wrong and the command that shows more. What `status` finds by itself needs
/// no rule.
#[rustfmt::skip]
const RULES: &[(&str, &str, &str)] = &[
    ("memory-low memory_free_bytes < 5% of memory_total_bytes for 1m until 8% critical after 10m",
        "memory is almost used up", "mem"),
    ("heap-full heap_used_bytes > 90% of heap_total_bytes for 30s until 85% critical after 10m",
        "the kernel's heap is almost full", "mem"),
    ("disk-slow disk_latency > 200ms for 1m",
        "a disk responds slowly", "io"),
    ("disk-errors disk_errors > 0/s quiet 10m",
        "a disk reports errors and may need replacing", "log warn"),
    ("packets-dropped interface_overruns > 1/s for 30s",
        "packets arrive faster than this node reads them", "net interfaces"),
    ("ticks-slow ticks_slow > 1/s for 1m",
        "this node is overloaded and responds slowly", "threads"),
    ("files-full files_free_bytes < 5% of files_total_bytes for 15s",
        "the exchange partition is almost full", "df"),
    ("volume-full volume_used_percent > 85 for 1m until 80",
        "a volume is almost full", "storage volumes"),
    ("local-volume-full local_volume_used_percent > 85 for 1m until 80",
        "a local volume is almost full", "storage volumes"),
    ("filling-up predict_full_in < 7d for 1m until 10d",
        "the pool or a volume will be full within days", "predict space"),
    ("crash-loop container_restart_streak > 2 for 2m",
        "a container keeps ending soon after its start", "containers list"),
    ("certificate-expiry tls_import_expires_in < 14d",
        "an imported certificate expires soon or has expired", "tls certificates"),
    ("store-full store_used_bytes > 90% of store_limit_bytes until 85%",
        "the store is almost full and will refuse writes", "df"),
    ("store-diverged store_digest_mismatches > 0/s quiet 10m",
        "this node's data has differed from that of other nodes", "log error"),
    ("clock-skew store_clock_skew > 5s for 30s",
        "this node's clock differs from the cluster's", "raft clocks"),
    ("node-lost cluster_node_is_down > 0 for 15s quiet 10s",
        "a node does not answer", "cluster nodes"),
    ("leader-lost raft_leader < 1 for 15s quiet 10s critical",
        "the cluster has no leader and refuses writes", "cluster nodes"),
    ("traces-lost otlp_spans_dropped > 0/s quiet 10m",
        "traces do not reach the collector", "trace export"),
    ("logs-lost syslog_dropped > 0/s quiet 10m",
        "log records do not reach the syslog server", "log status"),
    ("service-down schedule_replicas_ready < 1 for 1m quiet 10s critical",
        "a service has no ready replica", "schedule status"),
    ("tpm-failed tpm_has_failed > 0 for 15s critical",
        "the TPM has failed; secrets may be unavailable", "tpm status"),
    ("audit-broken audit_is_broken > 0 critical",
        "the audit trail was modified", "audit verify"),
    ("threat threat_alerts > 0/s quiet 10m info",
        "a possible attack was detected", "threat events"),
];

pub(super) fn rules() -> impl Iterator<Item = AlertRule> {
    RULES.iter().filter_map(|it| AlertRule::parse(it.0).ok())
}

/// The sentence and command of a built-in rule. They still apply if the user has changed its threshold.
pub(super) fn explain(rule: &AlertRule) -> Option<(&'static str, &'static str)> {
    let head = [rule.name.as_str(), rule.measurement.as_str()];
    let (_, text, see) = RULES.iter().find(|it| it.0.split(' ').take(2).eq(head))?;
    Some((text, see))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_shipped_rule_is_valid_and_explained() {
        assert_eq!(rules().count(), RULES.len());
        let page = include_str!("../../../../../docs/reference/alerts.md");
        for rule in rules() {
            let row = std::format!("| `{}` | `{}` |", rule.name, rule.text);
            assert!(page.contains(&row), "{row}");
        }
    }
}
