//! The threat monitor on whole kernels: what it notices, what it does, and what it refuses to do.

use rayos_base::evidence::{Suspect, SuspectAction};
use rayos_base::fixed::Text;
use rayos_base::machine::PowerAction;
use rayos_base::seeds::short_or_long;
use rayos_base::time::Duration;
use rayos_kernel::registry::Lookup;
use rayos_sim::attacks::{
    ATTACKS, AttackRig, BENIGN_CASES, SYN, TCP, TOKEN, host_address, script_call, script_repeat,
};
use rayos_sim::segment::Segment;
use rayos_sim::{DiskSettings, Settings, World};

use crate::lan_node;

/// Only the long form has these cases. Each simulates many minutes, and has a quicker relative.
const SLOW_CASES: [&str; 7] = [
    "scan, 15 s to 5 min a port",
    "guessing, 10 s to 4 min a try",
    "office that mistypes now and then",
    "scraper with an old token",
    "monitor checks closed ports",
    "noise at all ports, one every 5 s",
    "container reports in JSON",
];

#[track_caller]
fn expect(stage: &mut AttackRig, line: &str, part: &str) {
    let text = stage.command(line);
    let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(words.contains(part), "{line}: {text}");
}

fn is_served(stage: &mut AttackRig, from: u8) -> bool {
    stage.http_get(from, "").is_some()
}

fn guess(stage: &mut AttackRig, from: u8, count: usize) {
    (0..count).for_each(|_| drop(stage.guess_token(from)));
}

#[test]
fn plain_attacks_are_detected_and_plain_use_is_not() {
    let left_out: &[&str] = short_or_long(&SLOW_CASES[..], &[]);
    for case in ATTACKS
        .iter()
        .chain(BENIGN_CASES)
        .filter(|it| it.weakness.is_empty() && !left_out.contains(&it.name))
    {
        let expected = (!case.signs.is_empty()).then_some(true);
        assert_eq!(case.run(1).map(|it| it.is_right), expected, "{}", case.name);
    }
}

#[test]
fn by_default_a_guesser_raises_an_alert_and_is_still_served() {
    let mut stage = AttackRig::new(1, "");
    stage.wait(3000);
    guess(&mut stage, 66, 12);
    expect(
        &mut stage,
        "threat events",
        "guessing 10.77.0.66 10 different wrong secrets alert",
    );
    assert!(is_served(&mut stage, 66));
    stage.wait(6000);
    expect(&mut stage, "monitor alerts", "threat firing");
    let mut stage = AttackRig::new(1, "threat=off");
    guess(&mut stage, 66, 12);
    assert_eq!(stage.threat_events().count(), 0);
}

#[test]
fn a_guesser_is_blocked_until_that_is_undone_or_expires() {
    let mut stage = AttackRig::new(1, "threat=respond");
    guess(&mut stage, 66, 10);
    assert!(!is_served(&mut stage, 66) && is_served(&mut stage, 67));
    expect(
        &mut stage,
        "audit filter verb=respond",
        "10.77.0.66 done 1 threat 1: block for guessing",
    );
    expect(&mut stage, "threat undo 1", "undone");
    assert!(is_served(&mut stage, 66));
    guess(&mut stage, 66, 10);
    stage.wait(590_000);
    assert!(!is_served(&mut stage, 66));
    stage.wait(10_000);
    assert!(is_served(&mut stage, 66));
    expect(
        &mut stage,
        "audit filter verb=undo",
        "threat 2: block expired",
    );
}

#[test]
fn nobody_can_have_an_operator_a_gateway_or_a_forged_address_blocked() {
    let mut stage = AttackRig::new(1, "threat=respond");
    assert_eq!(stage.http_get(50, TOKEN).unwrap(), "HTTP/1.1 200 OK");
    for (from, why) in [
        (50, "an operator has logged in"),
        (1, "the address is a gateway"),
    ] {
        guess(&mut stage, from, 12);
        expect(&mut stage, "threat events", &format!("block: {why}"));
        assert!(is_served(&mut stage, from));
    }
    for packet in 0..6000 {
        let port = if packet % 2 == 0 { 80 } else { packet };
        stage.send_spoofed(host_address(60 + (packet / 40) as u8), (TCP, port), SYN);
        stage.wait(1);
    }
    expect(&mut stage, "threat events", "port-scan 10.77.0.60");
    expect(&mut stage, "threat events", "syn-flood node");
    assert!(
        stage.threat_events().count() < 16
            && stage
                .threat_events()
                .all(|it| !it.response.affects_suspect())
    );
    assert!(is_served(&mut stage, 60));
    // The client is now monitored, so it is blocked after half the usual number of guesses.
    guess(&mut stage, 60, 5);
    assert!(!is_served(&mut stage, 60));
}

#[test]
fn a_node_of_the_cluster_is_never_blocked() {
    let mut world = World::new(Settings::founding_nodes(&Segment::new(0), 2, ""));
    world.run_for(Duration::from_secs(3));
    let answer = world.exec(0, "threat respond block 10.77.0.2").text;
    assert!(answer.contains("a node of the cluster"), "{answer}");
}

#[test]
fn a_throttled_address_gets_fewer_connections_and_a_disconnected_one_loses_them() {
    let mut stage = AttackRig::new(1, "");
    let mut open = |responses: &[&str]| {
        for response in responses {
            stage.command(&format!("threat respond {response} 10.77.0.66"));
        }
        (0..40).for_each(|_| _ = stage.connect(66, 80));
        stage.wait(200);
        let network = stage
            .world
            .kernel(0)
            .cx()
            .get::<rayos_kernel::net::network::Network>();
        network.tcp().connections().count()
    };
    assert_eq!(open(&[]), 40);
    assert_eq!(open(&["disconnect", "throttle"]), 20);
    assert_eq!(open(&["disconnect", "throttle"]), 10);
}

#[test]
fn a_repeated_block_is_undone_by_its_first_number() {
    let mut stage = AttackRig::new(1, "");
    let block = "threat respond block 10.77.0.66";
    expect(&mut stage, block, "threat undo 1");
    expect(&mut stage, block, "threat undo 2");
    assert!(!is_served(&mut stage, 66));
    expect(&mut stage, "threat undo 1", "undone");
    assert!(is_served(&mut stage, 66));
}

#[test]
fn a_lock_down_serves_only_operators_and_a_shutdown_can_be_undone() {
    let mut stage = AttackRig::new(1, "");
    stage.http_get(50, TOKEN);
    expect(&mut stage, "threat respond lock-down node", "threat undo 1");
    assert!(is_served(&mut stage, 50) && !is_served(&mut stage, 66));
    expect(
        &mut stage,
        "threat undo 1; threat respond shutdown node; threat undo 2",
        "undone",
    );
    stage.wait(20_000);
    assert!(is_served(&mut stage, 66));
    stage.command("threat respond shutdown node");
    stage.wait(12_000);
    assert_eq!(
        stage.world.machine(0).power_actions,
        [PowerAction::PowerOff]
    );
}

#[test]
fn a_container_is_paused_or_killed_unless_its_clients_may_be_the_cause() {
    let escape = script_repeat(10, &[script_call("look", 0)]);
    let mine = [
        script_call("sleep", 500),
        script_call("dial", 9),
        script_call("say", 512),
    ]
    .concat();
    for (script, state) in [(&escape, "paused"), (&mine, "stopped")] {
        let mut stage = AttackRig::new(1, "threat=respond");
        stage.run_script(script, "");
        stage.wait(1000);
        expect(&mut stage, "containers list", state);
        expect(&mut stage, "threat mode alert; threat undo 1", "undone");
        stage.wait(1000);
        expect(&mut stage, "containers list", "running");
    }
    let mut stage = AttackRig::new(1, "threat=respond");
    stage.run_script(&mine, "--port 8081");
    stage.wait(1000);
    expect(
        &mut stage,
        "threat events",
        "kill: its clients may have caused it",
    );
    expect(&mut stage, "containers list", "running");
}

#[test]
fn a_throttled_container_computes_a_fifth_of_the_time() {
    let mut stage = AttackRig::new(1, "");
    stage.run_script(&script_call("compute", 1 << 30), "");
    stage.command("threat respond throttle container:actor");
    stage.wait(60_000);
    let text = stage.command("threat baselines | match computing");
    let level = text
        .split_whitespace()
        .skip_while(|it| *it != "computing")
        .nth(1);
    assert!(matches!(level.unwrap().parse(), Ok(15..=22)), "{text}");
}

#[test]
fn a_workload_that_scans_is_named_until_that_is_accepted() {
    let mut stage = AttackRig::new(1, "");
    let scan = |stage: &mut AttackRig| {
        let cx = stage.world.kernel(0).cx();
        let suspect = Suspect::Machine(Text::truncated("nas"));
        let now = cx.now();
        cx.evidence.push(now, suspect, SuspectAction::Scan(200));
        stage.wait(61_000);
        stage.threat_events().count()
    };
    assert_eq!(scan(&mut stage), 1);
    assert_eq!(scan(&mut stage), 2);
    expect(
        &mut stage,
        "threat events",
        "outgoing-scan vm:nas 200 unanswered destinations alert",
    );
    expect(&mut stage, "threat accept vm:nas", "accepted");
    assert_eq!(scan(&mut stage), 2);
}

#[test]
fn an_accepted_scanner_stays_accepted_after_a_power_cut() {
    let node = lan_node(&Segment::new(0), 1, DiskSettings::ssd(64), "");
    let mut world = World::with_formatted_disks(vec![node], Duration::from_secs(3));
    let is_reported = |world: &mut World, action, sign: &str| {
        let cx = world.kernel(0).cx();
        let now = cx.now();
        let suspect = Suspect::Machine(Text::truncated("nas"));
        cx.evidence.push(now, suspect, action);
        // The monitor takes the evidence at the end of a tick.
        world.exec_ok(0, "uptime");
        world.exec_ok(0, "threat events").contains(sign)
    };
    let scan = SuspectAction::Scan(200);
    assert!(is_reported(&mut world, scan, "outgoing-scan"));
    world.exec_ok(0, "threat accept vm:nas");

    world.power_cycle(0);
    world.run_for(Duration::from_secs(3));
    assert!(!is_reported(&mut world, scan, "outgoing-scan"));
    let flood = SuspectAction::Flood(30_000);
    assert!(is_reported(&mut world, flood, "outgoing-flood"));
}
