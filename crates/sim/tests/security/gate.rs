//! Authorisation in whole kernels: forbidden actions fail for every subject and interface.

use rayos_base::capability::Capability;
use rayos_base::digest::Digest;
use rayos_base::time::Duration;
use rayos_kernel::registry::Lookup;
use rayos_kernel::security::Security;
use rayos_kernel::shell::catalog::commands;
use rayos_kernel::subsystem::{Action, Argument, ArgumentKind, Command};
use rayos_sim::World;
use rayos_sim::framed::{Answer, Decoder};

use crate::assert_contains;

struct Rig(World);

impl Rig {
    fn new() -> Self {
        let mut rig = Self(World::with_command_line("shell=framed debug=1"));
        rig.0.run_for(Duration::from_millis(50));
        rig.0.serial(0).take_output();
        rig
    }

    fn ask(&mut self, line: &str) -> Answer {
        self.0.feed(0, format!("{line}\n").as_bytes());
        self.0.run_for(Duration::from_secs(5));
        let bytes = self.0.serial(0).take_output();
        let answer = Decoder::default().decode_answers(&bytes).into_iter().next();
        answer.unwrap_or_else(|| panic!("{line}: no answer"))
    }

    fn policy(&mut self) -> Digest {
        *self.0.kernel(0).cx().get::<Security>().policy.digest()
    }
}

/// A valid command line for the action, derived from its declared arguments.
pub fn sample(command: &Command, action: &Action) -> String {
    let mut line = command.name.to_string();
    if !action.name.is_empty() {
        line = format!("{line} {}", action.name);
    }

    let whole = match line.as_str() {
        "firewall test" => Some("in tcp from 1.2.3.4 to 10.0.2.15 port 23"),
        "security check" => Some("serial look command:help"),
        "cap check" => Some("serial NET"),
        "audit filter" => Some("level=info"),
        "firewall add" => Some("deny tcp from any to any port 23"),
        "firewall flows delete" => Some("10.0.0.1"),
        "security rule add" => Some("deny visitor * *"),
        "watch" => Some("1 version"),
        _ => None,
    };
    if let Some(args) = whole {
        return format!("{line} {args}");
    }

    for argument in action
        .arguments
        .iter()
        .filter(|argument| argument.is_required)
    {
        line = format!(
            "{line} {}",
            format!("{} {}", argument.option, sample_argument(argument)).trim()
        );
    }
    line
}

pub fn sample_argument(argument: &Argument) -> String {
    match argument.kind {
        ArgumentKind::Keyword(args) => args[0].to_string(),
        ArgumentKind::Number { min, .. } => min.to_string(),
        ArgumentKind::Tenant { min } => format!("tenant-{min}"),
        ArgumentKind::Command => "version".to_string(),
        _ => match argument.name {
            "NONCE" => "00ff".to_string(),
            "SUBJECT" => "tenant-1".to_string(),
            "CAPABILITIES" => "NET".to_string(),
            "TIME" => "10m".to_string(),
            "DISK" => "disk0".to_string(),
            "SIZE" => "1M".to_string(),
            "OFFSET" => "0".to_string(),
            "REQUESTS" | "BYTES" => "none".to_string(),
            "ADDRESS" => "00:01.0".to_string(),
            "TARGET" => "127.0.0.1".to_string(),
            "URL" => "http://127.0.0.1/".to_string(),
            _ => "x".to_string(),
        },
    }
}

pub fn actions() -> impl Iterator<Item = (&'static Command, &'static Action)> {
    let all = commands();
    all.flat_map(|command| command.actions.iter().map(move |action| (command, action)))
}

/// Checks that no handler runs without the capabilities that it declares.
///
/// The test also fails if a handler has side effects but declares no capability.
#[test]
fn without_a_capability_only_read_only_commands_run() {
    let mut rig = Rig::new();
    assert!(rig.ask("cap standing serial none").has_succeeded);
    let before = rig.policy();

    let mut refused = 0;
    let mut allowed = 0;
    for (command, action) in actions() {
        let line = sample(command, action);
        let answer = rig.ask(&line);
        let needs = action.access.required_capabilities();
        if needs.is_empty() {
            // The output of a successful command may quote an earlier "permission denied".
            let is_refused = !answer.has_succeeded && answer.text.contains("permission denied");
            assert!(!is_refused, "{line}");
            allowed += 1;
            continue;
        }

        assert!(!answer.has_succeeded, "{line}: {}", answer.text);
        // The error names the first missing capability.
        let missing = Capability::ALL
            .into_iter()
            .find(|capability| needs.contains(*capability));
        let missing = missing.expect("it needs something").name();
        let reason = format!("needs {missing}; on a console");
        assert!(answer.text.contains(&reason), "{line}: {}", answer.text);
        refused += 1;
    }

    assert!(
        refused > 40 && allowed > 40,
        "{refused} refused, {allowed} looked"
    );
    assert_eq!(rig.policy(), before);
    let machine = rig.0.machine(0);
    assert!(machine.power_actions.is_empty() && machine.debug_actions.is_empty());
}

#[test]
fn every_mutating_action_needs_a_capability() {
    for (command, action) in actions() {
        let access = action.access;
        let is_named = !access.required_capabilities().is_empty();
        assert!(
            is_named || !access.is_mutating(),
            "{} {}",
            command.name,
            action.name
        );
    }
}

/// Checks that the sample command lines succeed, because one that fails early would prove nothing.
#[test]
fn every_read_only_command_succeeds_without_capabilities() {
    let mut rig = Rig::new();
    rig.ask("cap standing serial none");

    // `watch` is interactive, and the other commands here show things that this machine lacks.
    let absent = [
        "watch",
        "display",
        "dhcp status",
        "dhcp leases",
        "dhcp history",
        "history",
        "profile",
        "mem pools",
        "mem numa",
        "mem frag",
        "lb show",
        "mesh show",
        "schedule show",
        "project show",
        "cron show",
        "audit notary",
        "bft",
        "diststore",
        "vm stats",
    ];

    for (command, action) in
        actions().filter(|(_, action)| action.access.required_capabilities().is_empty())
    {
        let line = sample(command, action);
        if absent.iter().any(|known| line.starts_with(known)) {
            continue;
        }
        let answer = rig.ask(&line);
        assert!(answer.has_succeeded, "{line}: {}", answer.text);
    }
}

#[test]
fn a_right_that_was_taken_is_gone_for_the_next_command_of_the_same_line() {
    let mut rig = Rig::new();
    let answer = rig.ask("cap standing serial none; poweroff; net ping 127.0.0.1");
    assert_contains(&answer.text, "poweroff needs ADMIN");
    assert!(answer.text.contains("needs NET"), "{}", answer.text);
    assert!(rig.0.machine(0).power_actions.is_empty());
}

#[test]
fn the_policy_is_checked_before_capabilities_and_named_in_the_error() {
    let mut rig = Rig::new();
    let rule = "security rule add at 1 deny operator execute command:disk.flush";
    let added = rig.ask(rule);
    assert!(added.has_succeeded, "{}", added.text);
    let answer = rig.ask("disk flush disk0");
    assert!(!answer.has_succeeded);
    assert_contains(
        &answer.text,
        "not allowed for serial by the security policy (stage rules)",
    );
    assert!(rig.ask("security rule remove 1").has_succeeded);
    assert!(rig.ask("disk flush disk0").has_succeeded);
}

#[test]
fn every_denial_is_in_the_trail_and_the_requirement_holds() {
    let mut rig = Rig::new();
    rig.ask("cap standing serial AUDIT");
    for _ in 0..3 {
        assert!(!rig.ask("poweroff").has_succeeded);
    }
    assert_contains(&rig.ask("audit filter outcome=denied").text, "poweroff");
    let requirements = rig
        .ask("audit compliance | where requirement=denials-recorded")
        .text;
    assert!(
        requirements.contains("met") && !requirements.contains("violated"),
        "{requirements}"
    );
    assert!(rig.ask("audit verify").has_succeeded);
}

#[test]
fn a_tenant_does_nothing_with_devices_before_it_is_granted_something() {
    let mut rig = Rig::new();
    let start = "device load start 1 console 10 --seconds 5";
    assert!(rig.ask(start).has_succeeded);
    rig.0.run_for(Duration::from_secs(3));
    assert_contains(&rig.ask("device audit | match CONSOLE_W").text, "CONSOLE_W");
    rig.ask("device load stop 1");
    assert!(rig.ask("cap grant tenant-1 CONSOLE_W 10m").has_succeeded);
    rig.0.run_for(Duration::from_secs(3));
    assert!(rig.ask(start).has_succeeded);
    rig.0.run_for(Duration::from_secs(2));
    assert_contains(&rig.ask("device load").text, "console");
    let handlers = &rig.0.kernel(0).cx().handlers;
    let tenant = rayos_base::tenant::Tenant::new(1).unwrap();
    let counts = handlers.counts(tenant, rayos_kernel::handlers::DeviceClass::Console);
    assert!(counts.allowed > 0 && counts.denied > 0, "{counts:?}");
}

#[test]
fn a_label_keeps_its_owner_if_only_the_mode_is_given() {
    let mut rig = Rig::new();
    rig.ask("security label set file:a private --owner 7:8");
    let answer = rig.ask("security label set file:a private --mode rw-------");
    assert!(answer.text.contains("7:8 rw-------"), "{}", answer.text);
}
