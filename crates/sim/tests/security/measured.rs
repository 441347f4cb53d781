//! Tests measured boot with a working, failing, stalling or absent TPM.

use rayos_base::digest::{Digest, Hex, sha256};
use rayos_base::time::Duration;
use rayos_kernel::registry::Lookup;
use rayos_kernel::security::Security;
use rayos_kernel::security::measured::record::PolicyRecord;
use rayos_kernel::security::measured::request::NV_INDEX;
use rayos_sim::DiskSettings;
use rayos_sim::framed::{Answer, Decoder};
use rayos_sim::segment::Segment;
use rayos_sim::{Settings, SimTpm, TpmSettings, World};

use crate::{assert_contains, lan_node};

struct Rig(World);

impl Rig {
    fn new(tpm: Option<TpmSettings>, settings: &str) -> Self {
        Self(World::single(Settings {
            command_line: format!("shell=framed {settings}"),
            tpm,
            ..Settings::default()
        }))
    }

    fn with_tpm() -> Self {
        Self::new(Some(TpmSettings::default()), "")
    }

    fn ask(&mut self, line: &str) -> Answer {
        self.maybe_ask(line, Duration::from_secs(20))
            .unwrap_or_else(|| panic!("{line}: no answer"))
    }

    fn maybe_ask(&mut self, line: &str, within: Duration) -> Option<Answer> {
        self.0.feed(0, format!("{line}\n").as_bytes());
        self.0.run_for(within);
        let bytes = self.0.serial(0).take_output();
        Decoder::default().decode_answers(&bytes).into_iter().next()
    }

    fn register(&mut self, pcr: usize) -> Digest {
        self.0.machine(0).tpm.as_ref().unwrap().pcr(pcr).unwrap()
    }

    fn tpm(&mut self) -> &mut SimTpm {
        self.0.machine(0).tpm.as_mut().unwrap()
    }

    fn is_attested(&mut self) -> bool {
        self.ask("tpm status | json")
            .text
            .contains(r#""state":"attested""#)
    }

    fn ticks(&mut self) -> u64 {
        self.0.run_for(Duration::from_millis(10));
        self.0.kernel(0).cx().tick.ticks
    }

    /// The number after the last `name` in a command's output.
    fn number(&mut self, line: &str, name: &str) -> u64 {
        let text = self.ask(line).text;
        let mut lines = text.lines().rev();
        let found = lines.find_map(|line| line.trim().strip_prefix(name));
        let found = found.unwrap_or_else(|| panic!("{name}: {text}"));
        found.trim().parse().unwrap()
    }
}

#[test]
fn the_boot_is_measured_and_the_log_replays_to_the_same_pcrs() {
    let mut rig = Rig::with_tpm();
    let status = rig.ask("tpm status");
    assert!(status.text.contains("attested") && !status.text.contains("not attested"));
    assert!(!status.text.contains("pending"), "{}", status.text);
    assert!(rig.ask("tpm verify").has_succeeded);
    let log = rig.ask("tpm log").text;
    let mut replayed: [Digest; 16] = Default::default();
    for line in log.lines().skip(1) {
        let words: Vec<&str> = line.split_whitespace().collect();
        let pcr: usize = words[1].parse().unwrap();
        let mut digest = [0; 32];
        for (index, byte) in digest.iter_mut().enumerate() {
            *byte = u8::from_str_radix(&words[3][2 * index..][..2], 16).unwrap();
        }
        replayed[pcr] = sha256(&[&replayed[pcr], &digest]);
    }
    for (pcr, replayed) in replayed.iter().enumerate() {
        assert_eq!(rig.register(pcr), *replayed, "register {pcr}");
    }
    for pcr in [0, 4, 8, 9, 10] {
        assert_ne!(rig.register(pcr), Digest::default(), "register {pcr}");
    }
}

#[test]
fn a_different_command_line_or_token_changes_a_pcr() {
    let registers = |settings: &str| {
        let mut rig = Rig::new(Some(TpmSettings::default()), settings);
        rig.ask("version");
        [4, 8, 9, 10].map(|pcr| rig.register(pcr))
    };
    let plain = registers("");
    assert_eq!(registers(""), plain);
    for other in [
        "keymap=de",
        "token=correct-horse-battery",
        "token=correct-horse-batterz",
    ] {
        let changed = registers(other);
        assert_ne!(changed[0], plain[0], "{other}");
        assert_eq!(changed[1..], plain[1..], "{other}");
    }
    assert_ne!(
        registers("token=correct-horse-battery")[0],
        registers("token=correct-horse-batterz")[0]
    );
}

#[test]
fn a_changed_policy_a_launch_and_an_anchor_are_measured() {
    let mut rig = Rig::with_tpm();
    rig.ask("version");
    let before = [10, 11, 12].map(|pcr| rig.register(pcr));
    assert!(rig.ask("security rule add deny visitor * *").has_succeeded);
    assert!(
        rig.ask("device load start 1 console 1 --seconds 1")
            .has_succeeded
    );
    assert!(rig.ask("audit anchor").has_succeeded);
    let after = [10, 11, 12].map(|pcr| rig.register(pcr));
    for index in 0..3 {
        assert_ne!(before[index], after[index], "{index}");
    }
    let log = rig.ask("tpm log").text;
    for text in [
        "rayos policy sha256=",
        "rayos launch for=tenant-1 file=load",
        "rayos audit head=",
    ] {
        assert!(log.contains(text), "{text}: {log}");
    }
    assert!(rig.ask("tpm verify").has_succeeded);
}

#[test]
fn an_extension_that_is_not_logged_is_named_by_its_register_and_the_event_before() {
    let mut rig = Rig::with_tpm();
    rig.ask("version");
    rig.tpm().tamper_pcr(8, &[7; 32]);
    let answer = rig.ask("tpm verify");
    assert!(!answer.has_succeeded);
    assert_contains(&answer.text, "PCR 8, \"rayos kernel-data");
    assert_contains(&answer.text, "without a log entry");
}

/// Whichever TPM command fails, the kernel keeps running, accepts commands, and does not report itself as attested.
#[test]
fn a_tpm_that_fails_at_any_command_leaves_a_running_kernel_that_says_so() {
    let mut healthy = Rig::with_tpm();
    healthy.ask("version");
    let commands = healthy.tpm().command_count();
    assert!(commands > 10);
    for from in 1..=commands {
        for stalls in [false, true] {
            let mut settings = TpmSettings::default();
            if stalls {
                settings.stalls_from = Some(from);
            } else {
                settings.fails_from = Some(from);
            }
            let mut rig = Rig::new(Some(settings), "");
            let answer = rig.maybe_ask("tpm status | match registers", Duration::from_secs(120));
            let text = answer
                .unwrap_or_else(|| panic!("{from} {stalls}: no answer"))
                .text;
            let is_marked = text.contains("software (not attested)");
            // A failure after the last measurement does not revoke attestation.
            let is_before_the_end = from + 2 < commands;
            assert!(is_marked || !is_before_the_end, "{from} {stalls}: {text}");
            assert!(
                rig.maybe_ask("tpm verify", Duration::from_secs(120))
                    .is_some()
            );
        }
    }
}

/// Waiting for a TPM uses timers rather than busy polling.
#[test]
fn the_loop_sleeps_while_a_tpm_stalls_fails_or_is_done() {
    let stalling = |from| TpmSettings {
        stalls_from: Some(from),
        ..TpmSettings::default()
    };
    let settings = [
        None,
        Some(TpmSettings::default()),
        Some(stalling(1)),
        Some(stalling(8)),
    ];
    for tpm in settings {
        let shown = format!("{tpm:?}");
        let mut rig = Rig::new(tpm, "");
        rig.0.run_for(Duration::from_secs(600));
        let ticks = rig.0.kernel(0).cx().tick.ticks;
        assert!(ticks < 60_000, "{shown}: {ticks} ticks in ten minutes");
    }
}

#[test]
fn without_a_tpm_every_report_says_software_and_nothing_is_signed() {
    let mut rig = Rig::new(None, "");
    for line in [
        "status all",
        "tpm status",
        "tpm pcrs",
        "tpm verify",
        "tpm status --json",
    ] {
        let text = rig.ask(line).text;
        assert!(text.contains("software (not attested)"), "{line}: {text}");
    }
    for line in ["tpm quote 00", "tpm nv store", "tpm nv load"] {
        let answer = rig.ask(line);
        assert!(!answer.has_succeeded, "{line}");
        assert!(
            answer.text.contains("software (not attested)"),
            "{line}: {}",
            answer.text
        );
    }
}

#[test]
fn without_a_tpm_the_kernel_is_measured_once_when_the_pcrs_are_read() {
    let mut attested = Rig::with_tpm();
    assert!(attested.is_attested());
    let expected = Hex(&attested.register(8)).to_string();

    let mut rig = Rig::new(None, "");
    rig.0.run_for(Duration::from_secs(1));
    let log = rig.ask("tpm log").text;
    assert_contains(&log, "rayos policy");
    assert!(!log.contains("kernel-code"), "{log}");
    for _ in 0..2 {
        assert_contains(&rig.ask("tpm pcrs").text, &expected);
    }
    assert_contains(&rig.ask("tpm log").text, "kernel-code");
}

#[test]
fn a_disabled_tpm_is_not_touched() {
    let mut rig = Rig::new(Some(TpmSettings::default()), "tpm=off");
    assert_contains(&rig.ask("tpm status").text, "software (not attested)");
    assert_eq!(rig.tpm().command_count(), 0);
}

#[test]
fn thousands_of_programs_are_measured_and_only_a_full_log_blocks_launches() {
    let mut rig = Rig::with_tpm();
    rig.ask("version");

    let refused = (0_u32..).find(|number| {
        if number % 16 == 0 {
            rig.maybe_ask("", Duration::from_millis(30));
        }
        let cx = rig.0.kernel(0).cx();
        let now = cx.now();
        let code = sha256(&[&number.to_le_bytes()]);
        cx.get_mut::<Security>()
            .measure_program(now, "code", &code)
            .is_err()
    });
    assert!(refused > Some(6_000), "{refused:?}");

    assert!(rig.is_attested());
    assert!(rig.ask("tpm log --from 5000").text.contains("5255"));

    // Use up the rest of the log: pending measurements had reserved more space than they needed.
    for _ in 0..16 {
        rig.maybe_ask("echo one; audit anchor", Duration::from_millis(400));
    }
    let refused = rig.ask("limits | where refused>0").text;
    assert!(refused.contains("EVENT_LOG_BYTES_MAX"), "{refused}");

    let launched = rig.ask("device load start 1 console 1 --seconds 1");
    assert!(!launched.has_succeeded);
    assert!(launched.text.contains("log is full"), "{}", launched.text);
    // The log still matches the registers.
    assert!(rig.ask("tpm verify").has_succeeded);

    // A policy change that cannot be measured counts as one refusal. The policy then differs from the stored one.
    assert!(rig.ask("tpm nv store").has_succeeded);
    let before = rig.number("tpm status", "refused");
    assert!(rig.ask("security rule add deny visitor * *").has_succeeded);
    for _ in 0..10 {
        rig.maybe_ask("version", Duration::from_millis(100));
    }

    assert_eq!(rig.number("tpm status", "refused"), before + 1);
    assert!(!rig.is_attested());
    assert_contains(&rig.ask("tpm nv load | match active").text, "no");
}

#[test]
fn pcrs_with_unlogged_extensions_are_not_attested() {
    let mut rig = Rig::with_tpm();
    rig.tpm().tamper_pcr(2, &[7; 32]);
    assert_contains(&rig.ask("tpm status | match state").text, "not attested");
    let requirement = "audit compliance | where requirement=boot-attested";
    assert!(rig.ask(requirement).text.contains("violated"));
}

#[test]
fn a_forged_record_with_the_maximum_counter_is_harmless() {
    let mut rig = Rig::with_tpm();
    assert!(rig.ask("tpm nv store").has_succeeded);
    let record = PolicyRecord {
        stored: u64::MAX,
        ..PolicyRecord::default()
    };
    *rig.tpm().nv_mut(NV_INDEX).unwrap() = record.to_bytes().to_vec();
    assert!(rig.ask("tpm nv load").has_succeeded);
    assert!(rig.ask("tpm nv store").has_succeeded);
    assert!(rig.ask("version").has_succeeded);
}

#[test]
fn waiting_for_a_slow_tpm_costs_few_ticks_and_nobody_is_let_in_meanwhile() {
    let segment = Segment::new(1);
    let machine = |number: u64, tpm| Settings {
        tpm,
        ..lan_node(&segment, number, DiskSettings::default(), "")
    };
    let slow = TpmSettings {
        latency: Duration::from_millis(400),
        ..TpmSettings::default()
    };
    let machines = vec![machine(1, None), machine(2, Some(slow))];
    let mut rig = Rig(World::new(machines));
    rig.0.run_for(Duration::from_secs(2));
    rig.0.serial(0).take_output();
    let page = "net fetch http://10.77.0.2/";
    // The connection attempt either keeps retrying or is refused.
    let early = rig.maybe_ask(page, Duration::from_secs(3));
    assert!(early.is_none_or(|answer| !answer.has_succeeded));
    rig.0.run_for(Duration::from_secs(100));
    rig.0.serial(0).take_output();
    let later = rig.ask(page);
    assert!(later.has_succeeded, "{}", later.text);
    let ticks = rig.0.kernel(1).cx().tick.ticks;
    assert!(ticks < 20_000, "{ticks}");
}

#[test]
fn an_anchor_pending_on_a_slow_tpm_causes_no_busy_loop() {
    let mut rig = Rig::with_tpm();
    rig.ask("version");
    rig.tpm().settings_mut().latency = Duration::from_secs(4);
    // Queue several policy changes. They are measured one at a time, so the anchor has to wait.
    for _ in 0..20 {
        let rule = "security rule add deny visitor * *";
        rig.maybe_ask(rule, Duration::from_millis(10));
    }
    rig.maybe_ask("audit anchor", Duration::from_secs(61));
    let before = rig.ticks();
    rig.maybe_ask("audit anchor", Duration::from_millis(10));
    rig.0.run_for(Duration::from_millis(100));
    let ticks = rig.ticks() - before;
    assert!(ticks < 100, "{ticks}");
}

#[test]
fn the_tpm_is_shut_down_before_reboot_or_poweroff() {
    for command in ["reboot", "poweroff"] {
        let mut rig = Rig::with_tpm();
        rig.ask("tpm verify");
        let is_shut_down = |rig: &mut Rig| rig.tpm().is_shut_down();
        assert!(!is_shut_down(&mut rig));
        rig.maybe_ask(command, Duration::from_secs(5));
        assert_eq!(rig.0.machine(0).power_actions.len(), 1);
        assert!(is_shut_down(&mut rig), "{command}");
    }
}

#[test]
fn a_pause_during_the_boot_does_not_disable_the_tpm() {
    let mut rig = Rig::with_tpm();
    rig.0.run_for(Duration::from_millis(3));
    rig.0.pause(0, Duration::from_secs(600));
    rig.0.run_for(Duration::from_secs(601));
    let status = rig.ask("tpm status | json").text;
    assert!(status.contains(r#""state":"attested""#), "{status}");
}

#[test]
fn a_timeout_at_any_command_of_the_boot_is_recovered_from() {
    let mut healthy = Rig::with_tpm();
    healthy.ask("version");
    for command in 1..=healthy.tpm().command_count() {
        for (late_at, stalls_from) in [(Some(command), None), (None, Some(command))] {
            let tpm = TpmSettings {
                late_at,
                stalls_from,
                ..TpmSettings::default()
            };
            let mut rig = Rig::new(Some(tpm.clone()), "");
            rig.0.run_for(Duration::from_secs(25));
            rig.tpm().settings_mut().stalls_from = None;
            rig.0.run_for(Duration::from_secs(15));
            assert!(rig.is_attested(), "{tpm:?}");
            for pcr in [0, 4, 8, 9, 10] {
                assert_eq!(rig.register(pcr), healthy.register(pcr), "{tpm:?}");
            }
        }
    }
}

#[test]
fn a_tpm_that_was_extended_during_an_outage_is_not_attested() {
    let mut rig = Rig::with_tpm();
    rig.ask("version");
    rig.tpm().settings_mut().stalls_from = Some(0);
    rig.ask("audit anchor");
    rig.tpm().tamper_pcr(8, &[7; 32]);
    rig.tpm().settings_mut().stalls_from = None;
    rig.0.run_for(Duration::from_secs(40));
    assert!(rig.ask("tpm nv store").has_succeeded);
    assert!(!rig.is_attested());
}
