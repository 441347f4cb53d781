//! Tests that pausing QEMU does not trigger the kernel's timeouts.

use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use rayos_tests::panic_report::PanicReport;
use rayos_tests::poll;
use rayos_tests::report::Report;
use xtask::cluster::{Cluster, ClusterConfig};
use xtask::qemu::{Boot, QemuConfig, TpmInterface};
use xtask::session::Session;
use xtask::workspace::TempDir;

/// The length of the pause. It exceeds the timeouts of a short TPM command and of cluster peers.
const PAUSE: Duration = Duration::from_secs(5);
/// How long the kernel runs before it is paused. If this is too short, the test covers less but still passes.
const HEAD_START: Duration = Duration::from_millis(200);
const WITHIN: Duration = Duration::from_secs(90);

fn signal(name: &str, pids: &[u32]) {
    let mut kill = Command::new("sh");
    kill.args(["-c", r#"kill -s "$0" "$@""#, name]);
    kill.args(pids.iter().map(u32::to_string));
    assert!(kill.status().unwrap().success());
}

fn pause(pids: &[u32]) {
    signal("STOP", pids);
    poll::prolong_fault(PAUSE);
    signal("CONT", pids);
}

#[test]
#[ignore = "the hang that another core finds is the short form"]
fn the_watchdog_does_not_count_a_pause_and_finds_a_hang_on_the_only_core() {
    let config = QemuConfig::new(Boot::Pvh).cores(1).setting("debug=1");
    let mut session = Session::boot(&config).unwrap();
    let qemu = session.machine().unwrap().pid();
    let start = Instant::now();
    assert!(session.run("debug hang").unwrap().ok);
    poll::prolong_fault(HEAD_START);
    pause(&[qemu]);
    let report = PanicReport::wait(&mut session, WITHIN).unwrap();
    crate::boot::failure::names_the_hang(&report).unwrap();
    // The pause counts as only one of the watchdog's 20 intervals, so the kernel must have run for the other 19.
    let ran = start.elapsed() - PAUSE;
    assert!(ran >= Duration::from_secs(18), "a hang after {ran:?}");
}

#[test]
fn a_tpm_command_survives_a_pause() {
    let state = TempDir::new().unwrap();
    let config = QemuConfig::new(Boot::Pvh).tpm(TpmInterface::Crb, state.path());
    let mut session = Session::boot(&config.cores(1)).unwrap();
    session.run("tpm verify").unwrap();
    let machine = session.machine().unwrap();
    let qemu = machine.pid();
    let tpm = machine.tpm().unwrap().pid();
    // Stop the TPM before the pause and resume it afterwards, so that the command spans the pause.
    signal("STOP", &[tpm]);
    let answer = thread::scope(|scope| {
        scope.spawn(|| {
            poll::prolong_fault(HEAD_START);
            pause(&[qemu]);
            poll::prolong_fault(HEAD_START);
            signal("CONT", &[tpm]);
        });
        session.run("tpm verify").unwrap()
    });
    assert!(answer.ok, "{}", answer.output);
    let status = Report::query(&mut session, "tpm status | json").unwrap();
    assert_eq!(status.fields("tpm").unwrap()["state"], "attested");
}

/// Returns the Raft term if all nodes are in the same term and have applied an entry from that term's leader.
fn common_term(cluster: &mut Cluster) -> anyhow::Result<Option<u64>> {
    let mut terms = Vec::new();
    for node in cluster.node_numbers() {
        let status = Report::parse(&cluster.run(node, "raft status | json")?.output)?;
        let number = |key| status.number("raft", key).ok().filter(|it| *it > 0);
        terms.push(number("leader").and(number("executed")).and(number("term")));
    }
    Ok(terms[0].filter(|_| terms.iter().all(|it| *it == terms[0])))
}

#[test]
#[ignore = "the simulated `nodes_that_are_paused_together_keep_their_leader_and_their_peers` is the short form"]
fn a_cluster_that_is_paused_as_a_whole_keeps_its_term() {
    let mut plan = ClusterConfig::bootstrapped(3, "");
    // This delay raises the election timeout to 1.8 s, in case the host resumes one node later than the others.
    plan.faults.delay = Duration::from_millis(150);
    let mut cluster = Cluster::boot(&plan).unwrap();
    let term = poll::until("a leader", WITHIN, || common_term(&mut cluster)).unwrap();
    let pid = |node| cluster.session(node).unwrap().machine().unwrap().pid();
    pause(&[1, 2, 3].map(pid));
    for node in cluster.node_numbers() {
        let answer = cluster.run(node, "kv set a 1").unwrap();
        assert!(answer.ok, "{}", answer.output);
    }
    assert_eq!(common_term(&mut cluster).unwrap(), Some(term));
}
