//! Settings, configuration files, rules, shell input and requests to the guest agent.

use crate::{Harness, accepted, messages, text};
use rayos_base::time::Instant;
use rayos_base::wall_time::WallTime;
use rayos_compose::{ComposeInput, NeededFiles};
use rayos_config::ConfigFile;
use rayos_diststore::s3::S3Client;
use rayos_kernel::api::agent::{AGENT_REQUEST_BYTES_MAX, GuestAgent};
use rayos_kernel::boot::cloud;
use rayos_kernel::cmdline::Config;
use rayos_kernel::subsystem::ConfigState;
use rayos_kernel::workloads::vm;
use rayos_monitoring::alert::rule::AlertRule;
use rayos_notify::smtp::{SmtpEvent, SmtpSession};
use rayos_notify::{AlertReceiver, Notification, ReceiverConfig, ReceiverSecrets};
use rayos_service_spec::ServiceSpec;
use rayos_service_spec::options::{CommandLine, OptionSet};
use rayos_shell::keys::KeyDecoder;
use rayos_shell::parse::{ParsedLine, TokenBuffer};
use rayos_shell::plain_text::PlainTextFilter;

pub const HARNESSES: &[(&str, Harness)] = &[
    ("settings", |it| {
        Config::parse(text(it)?).problems.is_empty().then_some(())
    }),
    ("config", |it| {
        let state = ConfigState::new(1, rayos_kernel::registry::REGISTRY);
        let file = ConfigFile::parse(text(it)?, state.schemas(), 4 << 20).ok()?;
        let mut config = state.current().clone();
        file.apply_to(&mut config);
        accepted(state.check(&config).map_err(|error| file.locate(&error)))
    }),
    ("yaml", |it| rayos_yaml::parse(text(it)?).ok().map(drop)),
    ("cloud-init", cloud_init),
    ("time-range", |it| {
        accepted(rayos_history::TimeRange::parse(Some(text(it)?), None, 0))
    }),
    ("compose", |it| {
        // The files that it asks for follow the Compose file, starting with `.env`.
        let mut files = text(it)?.split("===");
        let mut input = ComposeInput::new(files.next()?, Some("a".into()));
        let (project, errors) = loop {
            match rayos_compose::load(&input) {
                Ok(loaded) => break loaded,
                Err(NeededFiles(paths)) => {
                    for path in paths {
                        input.files.insert(path, files.next().map(Vec::from));
                    }
                }
            }
        };
        let requests = rayos_docker::compose::translate(project, errors, "/projects/a");
        accepted(requests.ok()?.services)
    }),
    ("container", |it| {
        let mut spec = ServiceSpec::default();
        let line = CommandLine::split(&words(it)?);
        spec.apply(&line, OptionSet::Scheduled).ok()?;
        store_spec(&spec)
    }),
    ("service-json", |it| {
        store_spec(&serde_json::from_slice(it).ok()?)
    }),
    ("vm", |it| {
        accepted(vm::settings::VmSettings::parse("vm", &words(it)?))
    }),
    ("firewall", |it| {
        accepted(rayos_firewall::parser::PortableRule::parse(&words(it)?))
    }),
    ("policy", |input| {
        let policy = rayos_policy::Policy::builtin();
        let words = words(input)?;
        let [rule, ..] = rayos_policy::PolicyTable::ALL.map(|it| policy.parse_addition(it, &words));
        accepted(rule)
    }),
    ("alert", |it| accepted(AlertRule::parse(text(it)?))),
    ("cron", |it| {
        let (zone, schedule) = text(it)?.split_once(' ')?;
        let calendar = rayos_cron::Calendar::parse(schedule, zone).ok()?;
        assert!(calendar.next_after(1 << 31) > Some(1 << 31));
        Some(())
    }),
    ("smtp", smtp),
    ("shell", |it| {
        accepted(
            ParsedLine::parse(text(it)?, &mut TokenBuffer::default())
                .ok()?
                .commands()
                .last(),
        )
    }),
    ("program-output", |input| {
        let mut plain = PlainTextFilter::default();
        for chunk in messages(input) {
            let text = plain.filter(chunk);
            assert!(text.len() <= chunk.len() * PlainTextFilter::EXPANSION_MAX);
            assert!(text.chars().all(|it| it == '\n' || !it.is_control()));
        }
        Some(())
    }),
    ("backup-key", |it| {
        let mut keys = rayos_backup::KeyFile::default();
        keys.merge(it).ok()?;
        keys.repository_key().ok().map(drop)
    }),
    ("s3-location", |it| S3Client::new(text(it)?).ok().map(drop)),
    ("s3-answer", |it| {
        let listing = S3Client::parse_listing(it).map(drop);
        listing.or(S3Client::error_code(it).map(drop))
    }),
    ("keys", keys),
    ("agent", agent),
];

fn words(input: &[u8]) -> Option<Vec<&str>> {
    Some(text(input)?.split(' ').collect())
}

/// Returns `Some` if the specification is valid. It must then survive the configuration (JSON) and the plan (postcard).
fn store_spec(spec: &ServiceSpec) -> Option<()> {
    spec.validate().ok()?;

    let mut json = serde_json::to_value(spec).unwrap_or_default();
    ServiceSpec::remove_defaults(&mut json);
    let from_json = serde_json::from_str::<ServiceSpec>(&json.to_string());
    assert_eq!(from_json.as_ref().ok(), Some(spec));

    let bytes = postcard::to_vec(spec).unwrap_or_default();
    let from_postcard = postcard::from_bytes::<ServiceSpec>(&bytes);
    assert_eq!(from_postcard.as_ref(), Ok(spec));
    Some(())
}

/// The messages are `meta-data`, `network-config` and `user-data`.
fn cloud_init(input: &[u8]) -> Option<()> {
    let mut files = messages(input).map(String::from_utf8_lossy);
    let files = std::array::from_fn(|_| files.next().unwrap_or_default().into());
    accepted(cloud::settings::to_settings(&files).ok()?)
}

fn keys(input: &[u8]) -> Option<()> {
    let mut decoder = KeyDecoder::default();
    let counts = input
        .iter()
        .map(|it| decoder.step(Instant::ZERO, *it).len());
    (counts.sum::<usize>() > 0).then_some(())
}

/// Reads the input as the guest agent reads its port. Returns `Some` if the last request is valid JSON.
fn agent(mut input: &[u8]) -> Option<()> {
    let mut agent = GuestAgent::default();
    let mut last = None;
    while !input.is_empty() {
        let room = AGENT_REQUEST_BYTES_MAX - agent.input.len();
        assert!(room > 0, "the agent is stuck");
        agent
            .input
            .extend(input.split_off(..room.min(64).min(input.len()))?);
        while let Some(request) = agent.take_request() {
            last = request.ok().map(|it| it.to_string());
        }
    }
    accepted(last)
}

/// The first message is the file of a receiver, and the others come from its server.
fn smtp(input: &[u8]) -> Option<()> {
    let mut messages = messages(input);
    let config = ReceiverConfig {
        kind: "mail".into(),
        to: vec!["a@b".into()],
        ..ReceiverConfig::default()
    };
    let secrets = ReceiverSecrets::parse(messages.next()?).ok()?;
    let receiver = AlertReceiver::new("a", config, secrets).ok()?;
    let notification = Notification {
        changes: Vec::new(),
        node: 1,
        address: [10, 0, 0, 1].into(),
        time: WallTime::EARLIEST_PLAUSIBLE,
        random_id: [0; 16],
    };
    let mut session = SmtpSession::new(notification.mail(&receiver));
    let mut has_tls = receiver.url.is_https;
    for message in messages {
        match session.receive(message).ok()? {
            Some(SmtpEvent::Delivered) => return Some(()),
            Some(SmtpEvent::StartTls) => has_tls = true,
            None => {}
        }
        let sent = std::mem::take(&mut session.output);
        assert!(has_tls || matches!(&sent[..], b"" | b"EHLO [10.0.0.1]\r\n" | b"STARTTLS\r\n"));
    }
    None
}
