//! A node exports each measurement once, with one meaning.

use rayos_base::measurement::Value;
use rayos_base::time::Duration;
use rayos_sim::DiskSettings;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;

use crate::world_with_disks;

/// Alerts, the dashboard and user-defined rules rely on these names.
const RELIED_ON: &str = "
    uptime cpu_busy cpu_idle memory_total_bytes memory_free_bytes heap_used_bytes heap_total_bytes
    ticks ticks_slow interface_received_bytes interface_sent_bytes interface_received_frames
    interface_sent_frames interface_dropped disk_read_bytes disk_written_bytes disk_reads disk_writes
    disk_errors disk_latency http_requests http_latency raft_term raft_leader raft_is_leader
    raft_members raft_elections raft_commit_index store_commands store_keys store_used_bytes
    store_latency limit_used limit_capacity limit_refused audit_is_broken boot_is_attested log_records
    alerts_active";

#[test]
fn each_measurement_comes_once_and_its_name_means_one_thing() {
    let mut world = world_with_disks(vec![DiskSettings::ssd(64)]);
    world.format_disk(0, "disk0");
    world.run_for(Duration::from_secs(2));
    assert_eq!(world.exec_ok(0, "kv set a b").trim(), "OK");

    let mut seen = BTreeSet::new();
    let mut meanings = BTreeMap::new();
    let cx = world.kernel(0).cx();
    cx.visit_measurements(&mut |measured| {
        let name = measured.name;
        let labels = format!("{:?}", measured.labels);
        assert!(seen.insert((name, labels)), "{measured:?} comes twice");
        let is_plain = |letter: u8| matches!(letter, b'a'..=b'z' | b'0'..=b'9' | b'_');
        assert!(name.bytes().all(is_plain), "{name}");
        let kind = format!("{:?}", discriminant(&measured.value));
        let meaning = (measured.help, kind);
        let known = meanings.entry(name).or_insert_with(|| meaning.clone());
        assert_eq!(*known, meaning, "{name} has two meanings");
        if name == "store_commands" {
            assert!(
                matches!(measured.value, Value::Counter(1..)),
                "{measured:?}"
            );
        }
    });
    for name in RELIED_ON.split_whitespace() {
        assert!(meanings.contains_key(name), "{name} is missing");
    }
}

#[test]
fn history_alerts_and_forecasts_share_one_collection_a_second() {
    let mut world = world_with_disks(Vec::new());
    world.exec_ok(0, "monitor add forecasting predict_samples > 0");
    world.run_for(Duration::from_millis(10_500));
    let before = world.kernel(0).cx().collection_stats().collections;
    world.run_for(Duration::from_secs(10));
    let after = world.kernel(0).cx().collection_stats().collections;
    assert_eq!(after - before, 10);
    // Subscribers of the same sample see each other's measurements.
    let alerts = world.exec_ok(0, "monitor alerts");
    assert!(alerts.contains("predict_samples has reached"), "{alerts}");
    let history = world.exec_ok(0, "observe history alerts_active");
    assert!(history.contains("alerts_active"), "{history}");
}
