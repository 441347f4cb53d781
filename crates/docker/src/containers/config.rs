//! Reads `Config` and `HostConfig` into a specification, and writes them back.

use super::fields::{
    CONFIG, Fields, HOST_CONFIG, OTHER_CONFIG, OTHER_HOST_CONFIG, Rule, Translation,
};
use super::labels::apply_labels;
use super::values::{Field, cpu_share, refusal};
use crate::json::JsonText;
use crate::{ApiError, RequestedSettings, json};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::mem::discriminant;
use rayos_base::failure::excerpt;
use rayos_compose::{is_default, log_bytes};
use rayos_service_spec::lifecycle::RestartPolicy;
use rayos_service_spec::options::OptionSet;
use rayos_service_spec::process::variable_name;
use rayos_service_spec::{ServiceSpec, SpecError};
use serde_json::{Value, json};

const OTHER_LOG_DRIVERS: &str = "syslog journald gelf fluentd awslogs splunk gcplogs";
const DEFAULT_CPU_PERIOD_US: u64 = 100_000;
/// The fields that may hold passwords.
const SECRET_FIELDS: &str = "Annotations Cmd Entrypoint Env Healthcheck LogConfig";

/// A container's settings. Its volumes, networks and ports depend on the cluster's state, and are left to the caller.
#[derive(Clone, Debug)]
pub struct ContainerConfig {
    pub spec: ServiceSpec,
    pub requested: RequestedSettings,
    pub warnings: Vec<String>,
}

impl ContainerConfig {
    pub const fn new(spec: ServiceSpec, requested: RequestedSettings) -> Self {
        Self {
            spec,
            requested,
            warnings: Vec::new(),
        }
    }

    /// Returns the settings of a request without fields.
    fn blank() -> Self {
        let mut spec = ServiceSpec::default();
        spec.lifecycle.restart = RestartPolicy::Never;
        Self::new(spec, RequestedSettings::default())
    }

    /// Reads the body of create. `image` is the object `config` of the image. The caller validates the specification
    /// again when it has added the ports, which the options in labels may depend on.
    pub fn parse(body: &Value, image: &Value) -> Result<Self, ApiError> {
        let mut config = Self::blank();
        config.set_fields(body, CONFIG, OTHER_CONFIG)?;
        config.set_host_config(json::field(body, "HostConfig"), OTHER_HOST_CONFIG)?;

        // Unlike `[""]`, `[]` removes the image's entry point and keeps its command.
        let entrypoint = json::field(body, "Entrypoint").as_array();
        if entrypoint.is_some_and(Vec::is_empty) && config.spec.process.arguments.is_empty() {
            config.spec.process.arguments = json::texts(image, "Cmd")?;
        }
        config.spec.validate()?;

        let variables = json::texts(body, "Env")?;
        for inherited in json::texts(image, "Env")? {
            let name = variable_name(&inherited);
            if variables.iter().any(|it| it == name) {
                config
                    .warnings
                    .push(format!("{name} keeps the value that the image gives it"));
            }
        }

        apply_labels(body, &mut config.spec)?;
        Ok(config)
    }

    /// Applies the body of update. A field that cannot change while a container runs may only repeat its value.
    pub fn into_updated(self, body: &Value) -> Result<Self, ApiError> {
        let mut new = self.clone();
        new.set_host_config(body, "")?;

        for (_, rule) in HOST_CONFIG {
            if let Rule::Translated(Translation { key, write, .. }) = *rule
                && write(&new) != write(&self)
                && OptionSet::Changeable
                    .options()
                    .all(|it| it.name[2..] != *key)
            {
                return Err(ApiError::bad_request(format!(
                    "cannot change --{key}; create the container again"
                )));
            }
        }

        new.spec.validate()?;
        Ok(new)
    }

    fn set_host_config(&mut self, host: &Value, others: &str) -> Result<(), ApiError> {
        self.set_fields(host, HOST_CONFIG, others)?;
        self.set_log_config(json::field(host, "LogConfig"))?;
        self.set_cpu_quota(host)
    }

    fn set_fields(&mut self, object: &Value, fields: Fields, others: &str) -> Result<(), ApiError> {
        if !object.is_object() && !object.is_null() {
            return Err(ApiError::bad_request("invalid JSON: expected an object"));
        }
        for (name, rule) in fields {
            self.set_field(object, name, *rule)?;
        }
        for (key, value) in object.as_object().into_iter().flatten() {
            let mut known = fields
                .iter()
                .map(|(name, _)| *name)
                .chain(others.split(' '));
            if !is_zero(value) && !known.any(|it| it.eq_ignore_ascii_case(key)) {
                self.warnings
                    .push(format!("{} is unknown, and has no effect", excerpt(key)));
            }
        }
        Ok(())
    }

    fn set_field(&mut self, object: &Value, name: &str, rule: Rule) -> Result<(), ApiError> {
        let given = json::field(object, name);
        if let Rule::Translated(Translation { key, read, .. }) = rule
            && !given.is_null()
        {
            read(self, &Field { object, name, key })?;
        }
        if is_zero(given) {
            return Ok(());
        }

        let derived = match rule {
            Rule::Translated(Translation { write, .. }) => write(self),
            Rule::Refused(_, key) if !given.as_str().is_some_and(|it| is_default(key, it)) => {
                return Err(refusal(name, key));
            }
            Rule::Ineffective(kind, reason) => {
                self.warnings
                    .push(format!("{name} has no effect, because {reason}"));
                kind.zero()
            }
            Rule::Descriptive(kind) | Rule::Refused(kind, _) => kind.zero(),
        };

        // The client's spelling is kept only if it cannot be derived from the specification.
        self.requested.spellings.remove(name);
        let mut spelled = derived.clone();
        overlay(&mut spelled, given);
        let is_list_of_one = given.is_string() && derived.is_array();
        if spelled == derived || is_list_of_one {
            return Ok(());
        }

        let has_right_type = derived.is_null() || discriminant(given) == discriminant(&derived);
        if !has_right_type {
            return Err(ApiError::bad_request(format!("{name} has the wrong type")));
        }
        self.requested
            .spellings
            .insert(name.into(), JsonText::new(given));
        Ok(())
    }

    fn set_cpu_quota(&mut self, host: &Value) -> Result<(), ApiError> {
        let quota = json::number(host, "CpuQuota")?;
        let period = json::number(host, "CpuPeriod")?;
        if json::number(host, "NanoCpus")? != 0 {
            if quota > 0 {
                return Err(ApiError::bad_request("set either NanoCpus or CpuQuota"));
            }
            self.requested.cpu_quota_us = 0;
        } else if quota < 0 {
            self.spec.resources.cpu = None;
        } else if (quota != 0 || period != 0)
            && let Some(percent) = self.quota_percent()
        {
            self.spec.resources.cpu = Some(cpu_share(percent)?);
        }
        Ok(())
    }

    /// The share of one core that `CpuQuota` and `CpuPeriod` stand for.
    fn quota_percent(&self) -> Option<u64> {
        let positive = |number: i64| u64::try_from(number).ok().filter(|it| *it > 0);
        let quota = positive(self.requested.cpu_quota_us)?;
        let period = positive(self.requested.cpu_period_us).unwrap_or(DEFAULT_CPU_PERIOD_US);
        Some(quota.saturating_mul(100).div_ceil(period))
    }

    fn set_log_config(&mut self, log: &Value) -> Result<(), ApiError> {
        let driver = json::text(log, "Type")?;
        let option = |name| json::text(json::field(log, "Config"), name);
        let max_size = option("max-size")?;
        let bytes = log_bytes(driver, max_size, option("max-file")?);
        if let Some(bytes) = bytes.map_err(|_| SpecError::invalid("log-size", max_size))? {
            self.spec.resources.log_bytes = Some(bytes);
        }

        if OTHER_LOG_DRIVERS.split(' ').any(|it| it == driver) {
            self.warnings.push(format!(
                "the log driver {driver} has no effect; the node keeps the output"
            ));
        } else if !matches!(driver, "" | "json-file" | "local" | "none") {
            return Err(ApiError::bad_request(format!(
                "logger: no log driver named '{}' is registered",
                excerpt(driver)
            )));
        }
        Ok(())
    }

    /// The program and its arguments.
    pub fn command(&self, image: &Value) -> Vec<String> {
        let inherited = |name| json::texts(image, name).unwrap_or_default();
        let arguments = self.spec.process.arguments.clone();
        match self.spec.process.entrypoint.clone() {
            Some(entrypoint) => [entrypoint, arguments].concat(),
            None if arguments.is_empty() => [inherited("Entrypoint"), inherited("Cmd")].concat(),
            None => [inherited("Entrypoint"), arguments].concat(),
        }
    }

    /// The image as the client has named it.
    pub fn image_reference(&self, default: &str) -> String {
        self.requested.image.as_deref().unwrap_or(default).into()
    }

    /// Removes what may hold passwords from `Config`, `HostConfig` and the command.
    pub fn redact(&mut self) {
        self.spec.process.entrypoint = None;
        self.spec.process.arguments.clear();
        self.spec.process.environment.clear();
        self.spec.health.check = None;
        for name in SECRET_FIELDS.split(' ') {
            self.requested.spellings.remove(name);
        }
    }

    /// Returns `Config`, with what it inherits from the image.
    pub fn config_json(&self, image: &Value) -> Value {
        let mut config = self.fields_json(CONFIG);
        let mut inherited = Vec::from(["Healthcheck", "StopSignal", "User", "WorkingDir"]);
        if config["Entrypoint"].is_null() {
            inherited.extend(["Entrypoint", "Cmd"]);
        }
        for name in inherited {
            let mut value = json::field(image, name).clone();
            if !is_zero(&value) {
                overlay(&mut value, &config[name]);
                config[name] = value;
            }
        }

        let own = &self.spec.process.environment;
        let mut variables = json::texts(&config, "Env").unwrap_or_default();
        for variable in json::texts(image, "Env").unwrap_or_default() {
            if own
                .iter()
                .all(|it| variable_name(it) != variable_name(&variable))
            {
                variables.push(variable);
            }
        }
        config["Env"] = variables.into();
        config
    }

    pub fn host_config_json(&self) -> Value {
        let mut host = self.fields_json(HOST_CONFIG);
        // Clients ask for logs only from drivers that they know.
        let mut log = json!({ "Type": "json-file", "Config": {} });
        overlay(&mut log, &host["LogConfig"]);
        host["LogConfig"] = log;

        if let Some(percent) = self.quota_percent() {
            // The shell may have changed the share since.
            let is_current = self.spec.resources.cpu_percent() == Some(percent);
            let unused = if is_current { "NanoCpus" } else { "CpuQuota" };
            host[unused] = 0.into();
        }
        host
    }

    fn fields_json(&self, fields: Fields) -> Value {
        let values = fields
            .iter()
            .map(|(name, rule)| (*name, self.field_json(name, *rule)));
        values.collect()
    }

    fn field_json(&self, name: &str, rule: Rule) -> Value {
        let mut value = match rule {
            Rule::Translated(Translation { write, .. }) => write(self),
            Rule::Descriptive(kind) | Rule::Ineffective(kind, _) | Rule::Refused(kind, _) => {
                kind.zero()
            }
        };
        let Some(spelling) = self.requested.spellings.get(name) else {
            return value;
        };

        // The shell may have changed the value since, and then the spelling stands for an old value.
        let spelling = spelling.to_value();
        let is_current = match rule {
            Rule::Translated(translation) => normalized(translation, name, &spelling) == value,
            _ => true,
        };
        if is_current {
            overlay(&mut value, &spelling);
        }
        value
    }
}

/// Returns the JSON that is written for the value which `spelling` stands for, or `null` if the spelling is invalid.
fn normalized(translation: Translation, name: &str, spelling: &Value) -> Value {
    let Translation { key, read, write } = translation;
    let object = &json!({ name: spelling });
    let mut config = ContainerConfig::blank();
    match read(&mut config, &Field { object, name, key }) {
        Ok(()) => write(&config),
        Err(_) => Value::Null,
    }
}

/// Checks the parameter `platform` of create.
pub fn check_platform(platform: &str) -> Result<(), ApiError> {
    if !is_default("platform", platform) {
        return Err(refusal(platform, "platform"));
    }
    Ok(())
}

fn is_zero(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(is_set) => !is_set,
        Value::Number(number) => number.as_i64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_zero),
    }
}

/// Replaces `base`, or the fields of an object, by those of `top` that are not zero.
fn overlay(base: &mut Value, top: &Value) {
    match (base, top) {
        (Value::Object(fields), Value::Object(newer)) => {
            for (name, value) in newer.iter().filter(|(_, value)| !is_zero(value)) {
                fields.insert(name.clone(), value.clone());
            }
        }
        (base, _) if !is_zero(top) => base.clone_from(top),
        _ => {}
    }
}
