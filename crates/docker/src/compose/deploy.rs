//! The keys that say how many containers run, where, and when.
//!
//! Docker's client ignores `deploy.placement` and `deploy.update_config`. Here they mean what they mean in Swarm.

use super::body::{BodyBuilder, HOST, nanos};
use super::{FailureAction, Source, UpdateConfig};
use alloc::string::{String, ToString};
use core::str::FromStr;
use rayos_base::failure::excerpt;
use rayos_base::time::Duration;
use rayos_compose::model::{Located, Service};
use rayos_compose::{ComposeErrors, parse_duration};
use rayos_cron::{Job, JobSettings};
use rayos_service_spec::name::NAME_BYTES_MAX;
use serde_json::json;

const RESTART_POLICY: &str = "deploy.restart_policy.";

/// Returns the value of a key for which `Service` has no field.
fn text(service: &Service, key: &str) -> Option<Located<String>> {
    let Located { line, value } = service.other.get(key)?;
    Some(Located {
        line: *line,
        value: value.join(" "),
    })
}

pub(super) fn number<T: FromStr>(
    service: &Service,
    key: &str,
    errors: &mut ComposeErrors,
) -> Option<Located<T>> {
    let Located { line, value } = text(service, key)?;
    let Ok(number) = value.parse() else {
        errors.add(
            line,
            format_args!("invalid {key} \"{}\"; expected a number", excerpt(&value)),
        );
        return None;
    };
    Some(Located {
        line,
        value: number,
    })
}

pub(super) fn replicas(service: &Service, errors: &mut ComposeErrors) -> usize {
    let scale = number::<u16>(service, "scale", errors);
    let replicas = number::<u16>(service, "deploy.replicas", errors);
    if let (Some(scale), Some(replicas)) = (&scale, &replicas)
        && scale.value != replicas.value
    {
        errors.add(scale.line, "scale and deploy.replicas differ; remove one");
    }
    scale.or(replicas).map_or(1, |it| it.value.into())
}

pub(super) fn update_config(service: &Service, errors: &mut ComposeErrors) -> UpdateConfig {
    let mut config = UpdateConfig {
        starts_first: false,
        on_failure: FailureAction::Pause,
        delay: Duration::ZERO,
    };

    if let Some(Located { line, value }) = text(service, "deploy.update_config.order") {
        match &*value {
            "stop-first" => {}
            "start-first" => config.starts_first = true,
            _ => errors.add(line, "invalid order; expected stop-first or start-first"),
        }
    }
    if let Some(Located { line, value }) = text(service, "deploy.update_config.failure_action") {
        match &*value {
            "pause" => {}
            "continue" => config.on_failure = FailureAction::Continue,
            "rollback" => config.on_failure = FailureAction::Rollback,
            _ => errors.add(
                line,
                "invalid failure_action; expected pause, continue or rollback",
            ),
        }
    }
    if let Some(Located { line, value }) = text(service, "deploy.update_config.delay")
        && let Some(delay) = errors.check(line, parse_duration(&value))
    {
        config.delay = Duration::from_nanos(nanos(delay).unsigned_abs());
    }
    config
}

/// Reads `cron`, the one key that is not in the Compose specification.
pub(super) fn job(
    source: &Source<'_>,
    service: &Service,
    errors: &mut ComposeErrors,
) -> Option<JobSettings> {
    let mut job: Option<JobSettings> = None;
    for (key, Located { line, value }) in &service.other {
        let Some(setting) = key.strip_prefix("cron") else {
            continue;
        };
        let job = job.get_or_insert_default();
        let text = value.join(" ");
        match setting {
            "" | ".schedule" => job.schedule = text,
            ".time_zone" => job.time_zone = text,
            ".overlap" => job.overlap = text,
            ".deadline" => job.deadline = text,
            ".timeout" => job.timeout = text,
            ".exec" if source.indices.contains_key(text.as_str()) => job.exec = Some(text),
            ".exec" => errors.add(*line, "cron.exec names no service of this file"),
            _ => errors.add(*line, format_args!("unknown key {key}")),
        }
    }

    let job = job?;
    errors.check(service.line, Job::new(&job));
    Some(job)
}

impl BodyBuilder<'_> {
    /// As with Docker's client, `deploy.restart_policy` overrides `restart`, even if it has no condition.
    pub(super) fn add_restart_policy(&mut self) {
        let service = self.service;
        let mut deploy_keys = service
            .other
            .iter()
            .filter(|(key, _)| key.starts_with(RESTART_POLICY));
        if let Some((_, Located { line, .. })) = deploy_keys.next() {
            let condition = text(service, "deploy.restart_policy.condition").unwrap_or_default();
            let name = match &*condition.value {
                "none" => "no",
                "any" => "always",
                other => other,
            };
            let attempts =
                number::<u32>(service, "deploy.restart_policy.max_attempts", self.errors);
            self.add_policy(*line, name, attempts.unwrap_or_default().value);
        } else if let Some(Located { line, value }) = &service.restart {
            let (name, attempts) = value.split_once(':').unwrap_or((value, "0"));
            match attempts.parse() {
                Ok(attempts) => self.add_policy(*line, name, attempts),
                Err(_) => self
                    .errors
                    .add(*line, "expected a number of attempts, as in on-failure:3"),
            }
        }
    }

    fn add_policy(&mut self, line: usize, name: &str, attempts: u32) {
        let policy = json!({ "Name": name, "MaximumRetryCount": attempts });
        self.add(line, &[HOST, "RestartPolicy"], policy);
    }

    /// Turns `deploy.placement` into the labels of the scheduler.
    pub(super) fn add_placement(&mut self) {
        let service = self.service;
        let constraints = service.other.get("deploy.placement.constraints");
        if let Some(Located { line, value }) = constraints {
            match pinned_node(value) {
                Some(node) => self.add(*line, &["Labels", "rayos.node"], node.into()),
                None => self.errors.add(
                    *line,
                    "this constraint is not supported; use one of the form node.id == 2",
                ),
            }
        }

        // In Swarm, zero means no limit.
        let limit = number::<u32>(
            service,
            "deploy.placement.max_replicas_per_node",
            self.errors,
        );
        let limit = limit.filter(|it| it.value != 0);
        match limit {
            Some(Located { line, value: 1 }) => {
                self.add(line, &["Labels", "rayos.placement"], "anti-affinity".into())
            }
            Some(Located { line, .. }) => {
                self.errors.add(line, "max_replicas_per_node can only be 1")
            }
            None => {}
        }

        // Each container is a service of the scheduler, so only a group relates the replicas to each other.
        if self.replicas > 1 && (constraints.is_some() || limit.is_some()) {
            let group = self
                .source
                .cluster_name
                .qualify_within(&service.name, NAME_BYTES_MAX);
            if let Some(group) = self.errors.check(service.line, group) {
                self.add(
                    service.line,
                    &["Labels", "rayos.group"],
                    group.to_string().into(),
                );
            }
        }
    }
}

/// Returns `N` if the only constraint is `node.id == N`.
fn pinned_node(constraints: &[String]) -> Option<&str> {
    let [only] = constraints else {
        return None;
    };
    let (attribute, node) = only.split_once("==")?;
    (attribute.trim() == "node.id").then_some(node.trim())
}
