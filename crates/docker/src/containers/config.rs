//! Translates `Config` and `HostConfig` into options, and back.

use super::fields::{CONFIG, Fields, HOST_CONFIG, OTHER_CONFIG, OTHER_HOST_CONFIG, Rule};
use super::formats::{Format, refusal};
use crate::{ApiError, json};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::mem::discriminant;
use rayos_base::failure::excerpt;
use rayos_base::sorted::SortedMap;
use rayos_compose::{is_default, log_size, split_words};
use serde_json::{Value, json};

const OTHER_LOG_DRIVERS: &str = "syslog journald gelf fluentd awslogs splunk gcplogs";
const DEFAULT_CPU_PERIOD_US: u64 = 100_000;

/// An option of `schedule run` and its value, which is empty for a flag. Each argument is a value of `--`.
pub type RunOption = (String, String);

/// A container's settings, without its labels, mounts and networks.
#[derive(Default, Debug)]
pub struct ContainerConfig {
    pub options: Vec<RunOption>,
    /// The JSON of fields, by their names. Other keys are left alone.
    pub annotations: SortedMap<String, String>,
    pub warnings: Vec<String>,
}

impl ContainerConfig {
    /// Reads the body of create. `image` is the object `config` of the image.
    pub fn parse(body: &Value, image: &Value) -> Result<Self, ApiError> {
        let host = json::field(body, "HostConfig");
        let mut config = Self::default();
        config.set_fields(body, CONFIG, OTHER_CONFIG)?;
        config.set_fields(host, HOST_CONFIG, OTHER_HOST_CONFIG)?;
        config.set_cpu_quota(host)?;
        // Unlike `[""]`, `[]` removes the image's entry point and keeps its command.
        let entrypoint = json::field(body, "Entrypoint").as_array();
        if entrypoint.is_some_and(Vec::is_empty) && config.values("--").is_empty() {
            config.set("--", json::texts(image, "Cmd")?);
        }
        let variables = json::texts(body, "Env")?;
        for inherited in json::texts(image, "Env")? {
            let name = variable_name(&inherited);
            if variables.iter().any(|it| it == name) {
                config
                    .warnings
                    .push(format!("{name} keeps the value that the image gives it"));
            }
        }
        Ok(config)
    }

    /// Applies the body of update, and keeps only the options that change.
    pub fn into_update(mut self, body: &Value) -> Result<Self, ApiError> {
        let old = Self {
            options: core::mem::take(&mut self.options),
            ..Self::default()
        };
        self.set_fields(body, HOST_CONFIG, "")?;
        self.set_cpu_quota(body)?;
        // Unlike with other limits, 0 lifts this one.
        if json::field(body, "PidsLimit")
            .as_i64()
            .is_some_and(|it| it <= 0)
        {
            self.set("--pids-limit", Vec::from(["-1".into()]));
        }
        for (_, rule) in HOST_CONFIG {
            if let Rule::Translated(option, format) = *rule
                && self.json_of(option, format) == old.json_of(option, format)
            {
                self.set(option, Vec::new());
            }
        }
        Ok(self)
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
        self.set_log_config(json::field(object, "LogConfig"))
    }

    fn set_field(&mut self, object: &Value, name: &str, rule: Rule) -> Result<(), ApiError> {
        let given = json::field(object, name);
        let derived = match rule {
            Rule::Translated(option, format) => {
                let values = format.to_values(object, name)?;
                if values.iter().any(|it| it.contains('\0')) {
                    return Err(ApiError::bad_request(format!("{name} contains a NUL")));
                }
                if !values.is_empty() {
                    self.annotations.remove(name);
                }
                self.set(option, values);
                self.json_of(option, format)
            }
            _ if is_zero(given) => return Ok(()),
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

        // The client's spelling is kept only if it cannot be derived from the options.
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
        self.annotations.insert(name.into(), given.to_string());
        Ok(())
    }

    fn set_cpu_quota(&mut self, host: &Value) -> Result<(), ApiError> {
        let quota = json::number(host, "CpuQuota")?;
        let period = json::number(host, "CpuPeriod")?;
        if json::number(host, "NanoCpus")? != 0 {
            if quota > 0 {
                return Err(ApiError::bad_request("set either NanoCpus or CpuQuota"));
            }
            self.annotations.remove("CpuQuota");
        } else if quota < 0 {
            self.set("--cpu", Vec::from(["none".into()]));
        } else if (quota != 0 || period != 0)
            && let Some(share) = self.quota_share()
        {
            self.set("--cpu", Vec::from([share]));
        }
        Ok(())
    }

    /// The value of `--cpu` that `CpuQuota` and `CpuPeriod` stand for.
    fn quota_share(&self) -> Option<String> {
        let positive = |name: &str| self.spelling(name).as_u64().filter(|it| *it > 0);
        let period = positive("CpuPeriod").unwrap_or(DEFAULT_CPU_PERIOD_US);
        let percent = positive("CpuQuota")?.saturating_mul(100).div_ceil(period);
        Some(format!("{percent}%"))
    }

    fn set_log_config(&mut self, log: &Value) -> Result<(), ApiError> {
        let driver = json::text(log, "Type")?;
        let option = |name| json::text(json::field(log, "Config"), name);
        if let Some(size) = log_size(driver, option("max-size")?, option("max-file")?) {
            self.set("--log-size", Vec::from([size]));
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

    fn set(&mut self, option: &str, values: Vec<String>) {
        self.options.retain(|(name, _)| name != option);
        self.options
            .extend(values.into_iter().map(|value| (option.into(), value)));
    }

    fn values(&self, option: &str) -> Vec<String> {
        let named = self.options.iter().filter(|(name, _)| name == option);
        named.map(|(_, value)| value.clone()).collect()
    }

    fn json_of(&self, option: &str, format: Format) -> Value {
        format.to_json(&self.values(option))
    }

    /// The program and its arguments.
    pub fn command(&self, image: &Value) -> Vec<String> {
        let inherited = |name| json::texts(image, name).unwrap_or_default();
        let arguments = self.values("--");
        match self.values("--entrypoint").last() {
            Some(text) => [split_words(text).unwrap_or_default(), arguments].concat(),
            None if arguments.is_empty() => [inherited("Entrypoint"), inherited("Cmd")].concat(),
            None => [inherited("Entrypoint"), arguments].concat(),
        }
    }

    /// The image as the client has named it.
    pub fn image_reference(&self, default: &str) -> String {
        self.spelling("Image").as_str().unwrap_or(default).into()
    }

    /// Removes what may hold passwords. A spelling is not shown without its option.
    pub fn redact(&mut self) {
        for option in ["--", "--entrypoint", "--env", "--health"] {
            self.set(option, Vec::new());
        }
        self.annotations.remove("LogConfig");
        self.annotations.remove("Annotations");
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
        let own = self.values("--env");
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
        if let Some(share) = self.quota_share() {
            // The shell may have changed the option since.
            let is_current = Format::NanoCpus.to_json(&[share]) == host["NanoCpus"];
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
        let spelling = self.spelling(name);
        let mut value = match rule {
            Rule::Translated(option, format) => {
                let derived = self.json_of(option, format);
                let values = format.to_values(&json!({ name: spelling }), name);
                // The shell may have changed the option since.
                if format.to_json(&values.unwrap_or_default()) != derived {
                    return derived;
                }
                derived
            }
            Rule::Descriptive(kind) | Rule::Ineffective(kind, _) | Rule::Refused(kind, _) => {
                kind.zero()
            }
        };
        overlay(&mut value, &spelling);
        value
    }

    fn spelling(&self, name: &str) -> Value {
        let text = self.annotations.get(name).map_or("", String::as_str);
        json::parse(text.as_bytes()).unwrap_or_default()
    }
}

/// Checks the parameter `platform` of create.
pub fn check_platform(platform: &str) -> Result<(), ApiError> {
    if !is_default("platform", platform) {
        return Err(refusal(platform, "platform"));
    }
    Ok(())
}

fn variable_name(variable: &str) -> &str {
    variable.split('=').next().unwrap_or_default()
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
