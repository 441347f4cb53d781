//! Translates a service's `healthcheck`, and its probes as in Kubernetes.

use super::{ServiceTranslator, to_duration};
use alloc::format;
use alloc::string::String;
use core::num::NonZeroU32;
use core::slice;
use rayos_base::time::Duration;
use rayos_compose::model::{HealthTest, Healthcheck, Located, Service};
use rayos_service::TextForm;
use rayos_service::health::{Health, PROBE_SPANS, Probe, ProbeAction};

type ProbeField = fn(&mut Health) -> &mut Option<Probe>;

/// For each of Kubernetes' probes: the prefix of its keys in a file, and its key and its field in a specification.
pub(super) const PROBES: [(&str, &str, ProbeField); 3] = [
    ("startupProbe.", "startup", |it| &mut it.startup),
    ("livenessProbe.", "liveness", |it| &mut it.liveness),
    ("readinessProbe.", "readiness", |it| &mut it.readiness),
];

impl ServiceTranslator<'_> {
    pub(super) fn set_probes(&mut self, service: &Service) {
        if let Some(Located { line, value }) = &service.healthcheck {
            let check = self.health_check(*line, value);
            let changes_nothing = check == Probe::default();
            self.spec_at(*line, "health").health.check = (!changes_nothing).then_some(check);
        }

        for (prefix, key, field) in PROBES {
            for (path, Located { line, value }) in &service.other {
                let Some(setting) = path.strip_prefix(prefix) else {
                    continue;
                };
                let mut probe = field(&mut self.settings.spec.health)
                    .take()
                    .unwrap_or_default();
                self.set_probe_key(&mut probe, *line, path, setting, value);
                *field(&mut self.spec_at(*line, key).health) = Some(probe);
            }
        }
    }

    fn health_check(&mut self, line: usize, check: &Healthcheck) -> Probe {
        if check.is_disabled {
            return Probe::new(ProbeAction::Disabled);
        }

        let test = match &check.test {
            Some(HealthTest::Command(words)) => Probe::new(ProbeAction::Exec(words.clone())),
            Some(HealthTest::Shell(words)) => Probe::new(ProbeAction::shell(words)),
            Some(HealthTest::Text(text)) if self.is_probe_text(text) => {
                self.parse_text(line, "health", text).unwrap_or_default()
            }
            Some(HealthTest::Text(text)) => Probe::new(ProbeAction::shell(slice::from_ref(text))),
            None => Probe::default(),
        };

        // As in Docker, zero keeps the image's value or the default.
        let nonzero =
            |span: Option<core::time::Duration>| span.filter(|it| !it.is_zero()).map(to_duration);
        let settings = Probe {
            period: self.check_span(line, "health-interval", nonzero(check.interval)),
            timeout: self.check_span(line, "health-timeout", nonzero(check.timeout)),
            start_period: nonzero(check.start_period),
            start_interval: self.check_span(
                line,
                "health-start-interval",
                nonzero(check.start_interval),
            ),
            failures: check.retries.and_then(NonZeroU32::new),
            ..Probe::default()
        };
        settings.inherit(&test)
    }

    /// Whether the `test` of a health check is a probe as `--health` takes it, and not a command for a shell.
    fn is_probe_text(&self, text: &str) -> bool {
        let is_command =
            text.contains(char::is_whitespace) || text.contains("bin/") || text.ends_with(".sh");
        let has_port = self.settings.listening_ports().next().is_some();
        let is_http = text.starts_with('/') && has_port && !is_command;
        is_http || text.split(',').next() == Some("tcp") || text.starts_with("exec:")
    }

    /// Refuses a period or a timeout that is out of range. The validator would too, but without naming the setting.
    fn check_span(
        &mut self,
        line: usize,
        key: &'static str,
        span: Option<Duration>,
    ) -> Option<Duration> {
        let span = span?;
        if !PROBE_SPANS.contains(&span) {
            self.refuse(line, key, &span.to_text());
            return None;
        }
        Some(span)
    }

    /// Applies the key `path` of a file, whose part below the probe is `setting`.
    fn set_probe_key(
        &mut self,
        probe: &mut Probe,
        line: usize,
        path: &str,
        setting: &str,
        words: &[String],
    ) {
        let text = words.join(" ");
        match setting {
            "exec.command" => probe.action = ProbeAction::Exec(words.to_vec()),
            "httpGet.path" => probe.action = ProbeAction::Http(text),
            "httpGet.port" => probe.port = self.parse_number(line, path, &text),
            "tcpSocket.port" => {
                probe.action = ProbeAction::Tcp;
                probe.port = self.parse_number(line, path, &text);
            }
            "periodSeconds" => probe.period = self.parse_seconds(line, path, &text),
            "timeoutSeconds" => probe.timeout = self.parse_seconds(line, path, &text),
            "initialDelaySeconds" => probe.delay = self.parse_seconds(line, path, &text),
            "failureThreshold" => probe.failures = self.parse_number(line, path, &text),
            _ => self.errors.add(line, format!("unknown key {path}")),
        }
    }

    fn parse_seconds(&mut self, line: usize, path: &str, text: &str) -> Option<Duration> {
        let seconds = self.parse_number(line, path, text)?;
        let span = core::time::Duration::try_from_secs_f64(seconds);
        let span = span.map_err(|_| format!("{path} is out of range"));
        self.errors.check(line, span).map(to_duration)
    }
}
