//! Converts between the JSON of a field and a value of a specification.
//!
//! Go's clients send every field, so a zero usually means that the client has no wish. A reader then leaves the value
//! as it is, which lets create and update share the readers.

use crate::{ApiError, json};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt::Display;
use core::net::IpAddr;
use core::num::NonZeroU32;
use rayos_base::failure::excerpt;
use rayos_base::time::Duration;
use rayos_compose::{is_supported_security_option, remedy};
use rayos_init_protocol::Ulimit;
use rayos_init_protocol::VIRTUAL_DEVICES;
use rayos_service_spec::health::{PROBE_SPANS, Probe, ProbeAction};
use rayos_service_spec::lifecycle::RestartPolicy;
use rayos_service_spec::network::HostEntry;
use rayos_service_spec::resources::CpuShare;
use rayos_service_spec::security::Sysctl;
use rayos_service_spec::{SpecError, TextForm};
use serde_json::{Value, json};

const NANO_CPUS_PER_PERCENT: i64 = 10_000_000;
const NANOS_PER_MILLI: i64 = 1_000_000;
const NO_NEW_PRIVILEGES: &str = "no-new-privileges";

/// A field of a request that is not `null`.
pub(super) struct Field<'a> {
    pub(super) object: &'a Value,
    pub(super) name: &'a str,
    /// The key of the specification's field, which errors name.
    pub(super) key: &'static str,
}

impl Field<'_> {
    fn value(&self) -> &Value {
        json::field(self.object, self.name)
    }

    fn number(&self) -> Result<i64, ApiError> {
        json::number(self.object, self.name)
    }

    fn texts(&self) -> Result<Vec<String>, ApiError> {
        json::texts(self.object, self.name)
    }

    fn invalid(&self, value: impl Display) -> ApiError {
        SpecError::invalid(self.key, &value.to_string()).into()
    }
}

/// How Docker writes a value of this type.
pub(super) trait JsonForm {
    fn read(&mut self, field: &Field<'_>) -> Result<(), ApiError>;

    fn write(&self) -> Value;
}

impl JsonForm for bool {
    fn read(&mut self, field: &Field<'_>) -> Result<(), ApiError> {
        if json::flag(field.object, field.name)? {
            *self = true;
        }
        Ok(())
    }

    fn write(&self) -> Value {
        Value::Bool(*self)
    }
}

impl JsonForm for i64 {
    fn read(&mut self, field: &Field<'_>) -> Result<(), ApiError> {
        let number = field.number()?;
        if number != 0 {
            *self = number;
        }
        Ok(())
    }

    fn write(&self) -> Value {
        Value::from(*self)
    }
}

impl JsonForm for Option<String> {
    fn read(&mut self, field: &Field<'_>) -> Result<(), ApiError> {
        let text = json::text(field.object, field.name)?;
        if !text.is_empty() {
            *self = Some(text.into());
        }
        Ok(())
    }

    fn write(&self) -> Value {
        self.as_deref().unwrap_or_default().into()
    }
}

impl JsonForm for Vec<String> {
    fn read(&mut self, field: &Field<'_>) -> Result<(), ApiError> {
        replace_list(self, field.texts()?);
        Ok(())
    }

    fn write(&self) -> Value {
        json::list_or_null(self.clone())
    }
}

/// An entry point. Both `[]` and `[""]` remove the entry point of the image.
impl JsonForm for Option<Vec<String>> {
    fn read(&mut self, field: &Field<'_>) -> Result<(), ApiError> {
        let mut words = field.texts()?;
        if words == [""] {
            words.clear();
        }
        *self = Some(words);
        Ok(())
    }

    fn write(&self) -> Value {
        self.clone().into()
    }
}

/// A limit, for which 0 and -1 stand for the default.
impl JsonForm for Option<u64> {
    fn read(&mut self, field: &Field<'_>) -> Result<(), ApiError> {
        match field.number()? {
            -1 | 0 => {}
            number => *self = Some(u64::try_from(number).map_err(|_| field.invalid(number))?),
        }
        Ok(())
    }

    fn write(&self) -> Value {
        self.unwrap_or(0).into()
    }
}

/// A number of seconds, which may be 0.
impl JsonForm for Option<Duration> {
    fn read(&mut self, field: &Field<'_>) -> Result<(), ApiError> {
        let number = field.number()?;
        let seconds = u32::try_from(number).map_err(|_| field.invalid(number))?;
        *self = Some(Duration::from_secs(seconds.into()));
        Ok(())
    }

    fn write(&self) -> Value {
        self.map(|it| it.as_millis() / 1000).into()
    }
}

/// Billionths of a core, which are rounded to the nearest percent.
impl JsonForm for Option<CpuShare> {
    fn read(&mut self, field: &Field<'_>) -> Result<(), ApiError> {
        let nanos = field.number()?;
        if nanos != 0 {
            let percent = nanos.saturating_add(NANO_CPUS_PER_PERCENT / 2) / NANO_CPUS_PER_PERCENT;
            *self = Some(cpu_share(u64::try_from(percent).unwrap_or(0))?);
        }
        Ok(())
    }

    fn write(&self) -> Value {
        let percent = self.map_or(0, CpuShare::percent);
        Value::from(percent.cast_signed() * NANO_CPUS_PER_PERCENT)
    }
}

impl JsonForm for RestartPolicy {
    fn read(&mut self, field: &Field<'_>) -> Result<(), ApiError> {
        let name = json::text(field.value(), "Name")?;
        let count = json::number(field.value(), "MaximumRetryCount")?;
        *self = match (name, u32::try_from(count)) {
            ("", Ok(0)) => return Ok(()),
            ("on-failure", Ok(count)) => Self::OnFailure(NonZeroU32::new(count)),
            (_, Ok(0)) => Self::parse(name).ok_or_else(|| field.invalid(name))?,
            _ => return Err(field.invalid(format_args!("{name}:{count}"))),
        };
        Ok(())
    }

    fn write(&self) -> Value {
        let (name, count) = match *self {
            Self::Never | Self::OnNodeFailure => ("no", None),
            Self::OnFailure(count) => ("on-failure", count),
            Self::Always => ("always", None),
        };
        json!({ "Name": name, "MaximumRetryCount": count.map_or(0, NonZeroU32::get) })
    }
}

/// A value that Docker writes as the shell does.
trait SameText: TextForm {}

impl SameText for HostEntry {}

impl SameText for IpAddr {}

impl<T: SameText> JsonForm for Vec<T> {
    fn read(&mut self, field: &Field<'_>) -> Result<(), ApiError> {
        let mut values = Vec::new();
        for text in field.texts()? {
            values.push(T::parse_text(&text).ok_or_else(|| field.invalid(&text))?);
        }
        replace_list(self, values);
        Ok(())
    }

    fn write(&self) -> Value {
        json::list_or_null(Vec::from_iter(self.iter().map(T::to_text)))
    }
}

impl JsonForm for Vec<Sysctl> {
    fn read(&mut self, field: &Field<'_>) -> Result<(), ApiError> {
        let pairs = json::pairs(field.object, field.name)?.into_iter();
        let sysctls = Vec::from_iter(pairs.map(|(key, value)| Sysctl { key, value }));
        replace_list(self, sysctls);
        Ok(())
    }

    fn write(&self) -> Value {
        json::pairs_or_null(self.iter().map(|it| (&it.key, &it.value)))
    }
}

impl JsonForm for Vec<Ulimit> {
    fn read(&mut self, field: &Field<'_>) -> Result<(), ApiError> {
        let mut limits = Vec::new();
        for limit in json::list(field.object, field.name)? {
            let name = json::text(limit, "Name")?;
            let soft = json::number(limit, "Soft")?;
            let hard = json::number(limit, "Hard")?;
            let invalid = || field.invalid(format!("{name}={soft}:{hard}"));
            limits.push(Ulimit::new(name, soft, hard).ok_or_else(invalid)?);
        }
        replace_list(self, limits);
        Ok(())
    }

    fn write(&self) -> Value {
        let limits = self.iter().map(|it| {
            json!({ "Name": it.name(), "Soft": it.soft.cast_signed(), "Hard": it.hard.cast_signed() })
        });
        json::list_or_null(Vec::from_iter(limits))
    }
}

/// A `Healthcheck`.
impl JsonForm for Option<Probe> {
    fn read(&mut self, field: &Field<'_>) -> Result<(), ApiError> {
        let check = field.value();
        let retries = json::number(check, "Retries")?;
        let failures = u32::try_from(retries)
            .map_err(|_| ApiError::bad_request("Retries in Healthcheck is out of range"))?;

        let probe = Probe {
            action: health_action(&json::texts(check, "Test")?)?,
            port: None,
            delay: None,
            period: health_span(check, "Interval")?,
            timeout: health_span(check, "Timeout")?,
            failures: NonZeroU32::new(failures),
            start_period: health_span(check, "StartPeriod")?,
            start_interval: health_span(check, "StartInterval")?,
        };
        if probe != Probe::default() {
            *self = Some(probe);
        }
        Ok(())
    }

    fn write(&self) -> Value {
        let Some(probe) = self else {
            return Value::Null;
        };

        let mut check = json!({});
        if let Some(test) = health_test(&probe.action) {
            check["Test"] = test.into();
        }
        for (name, span) in [
            ("Interval", probe.period),
            ("Timeout", probe.timeout),
            ("StartPeriod", probe.start_period),
            ("StartInterval", probe.start_interval),
        ] {
            if let Some(span) = span {
                check[name] = span.as_nanos().into();
            }
        }
        if let Some(failures) = probe.failures {
            check["Retries"] = failures.get().into();
        }
        check
    }
}

fn health_action(test: &[String]) -> Result<ProbeAction, ApiError> {
    match test {
        [] => Ok(ProbeAction::Inherited),
        [form, ..] if form == "NONE" => Ok(ProbeAction::Disabled),
        [form, words @ ..] if form == "CMD" => Ok(ProbeAction::Exec(words.to_vec())),
        [form, words @ ..] if form == "CMD-SHELL" => Ok(ProbeAction::shell(words)),
        _ => Err(ApiError::bad_request(
            "the Test of a Healthcheck starts with NONE, CMD or CMD-SHELL",
        )),
    }
}

fn health_test(action: &ProbeAction) -> Option<Vec<String>> {
    let (form, mut words) = match action {
        ProbeAction::Inherited => return None,
        ProbeAction::Disabled => ("NONE", Vec::new()),
        ProbeAction::Exec(command) => match &command[..] {
            [shell, flag, script @ ..] if shell == "/bin/sh" && flag == "-c" => {
                ("CMD-SHELL", script.to_vec())
            }
            _ => ("CMD", command.clone()),
        },
        // Docker has no form for the node's own HTTP and TCP probes.
        ProbeAction::Tcp => ("PROBE", Vec::from([String::from("tcp")])),
        ProbeAction::Http(path) => ("PROBE", Vec::from([path.clone()])),
    };
    words.insert(0, form.into());
    Some(words)
}

/// Reads a duration of a health check, and rounds it down to milliseconds.
fn health_span(check: &Value, name: &str) -> Result<Option<Duration>, ApiError> {
    let nanos = json::number(check, name)?;
    if nanos == 0 {
        return Ok(None);
    }
    let span = Duration::from_millis(u64::try_from(nanos / NANOS_PER_MILLI).unwrap_or(0));
    if !PROBE_SPANS.contains(&span) {
        return Err(ApiError::bad_request(format!(
            "{name} in Healthcheck must be from 100ms to 24h"
        )));
    }
    Ok(Some(span))
}

pub(super) fn read_variables(
    environment: &mut Vec<String>,
    field: &Field<'_>,
) -> Result<(), ApiError> {
    let mut variables = field.texts()?;
    // A name without a value stays unset.
    variables.retain(|it| it.contains('='));
    replace_list(environment, variables);
    Ok(())
}

/// Unlike with other limits, 0 and -1 lift the limit on processes in an update.
pub(super) fn read_pids_limit(limit: &mut Option<u64>, field: &Field<'_>) -> Result<(), ApiError> {
    *limit = u64::try_from(field.number()?).ok().filter(|it| *it > 0);
    Ok(())
}

/// Reads a time of the real-time scheduler. In an update, -1 removes it.
pub(super) fn read_microseconds(
    time: &mut Option<Duration>,
    field: &Field<'_>,
) -> Result<(), ApiError> {
    match field.number()? {
        0 => {}
        -1 => *time = None,
        number => {
            let micros = u32::try_from(number).map_err(|_| field.invalid(number))?;
            *time = Some(Duration::from_micros(micros.into()));
        }
    }
    Ok(())
}

pub(super) fn write_microseconds(time: &Option<Duration>) -> Value {
    time.map_or(0, Duration::as_micros).into()
}

pub(super) fn read_devices(devices: &mut Vec<String>, field: &Field<'_>) -> Result<(), ApiError> {
    let mut paths = Vec::new();
    for entry in json::list(field.object, field.name)? {
        let path = json::text(entry, "PathOnHost")?;
        let is_virtual = VIRTUAL_DEVICES.iter().any(|(it, _)| *it == path);
        if !is_virtual || !["", path].contains(&json::text(entry, "PathInContainer")?) {
            return Err(refusal(&format!("the device {path}"), "devices"));
        }
        if !paths.iter().any(|it| it == path) {
            paths.push(path.into());
        }
    }
    replace_list(devices, paths);
    Ok(())
}

pub(super) fn write_devices(devices: &[String]) -> Value {
    let entry =
        |path| json!({ "PathOnHost": path, "PathInContainer": path, "CgroupPermissions": "rwm" });
    devices.iter().map(entry).collect()
}

pub(super) fn read_security_options(
    forbids_new_privileges: &mut bool,
    field: &Field<'_>,
) -> Result<(), ApiError> {
    let options = field.texts()?;
    if let Some(option) = options.iter().find(|it| !is_supported_security_option(it)) {
        return Err(refusal(option, "isolation"));
    }

    let last = options.iter().rfind(|it| it.starts_with(NO_NEW_PRIVILEGES));
    if last.is_some_and(|it| !it.ends_with("false")) {
        *forbids_new_privileges = true;
    }
    Ok(())
}

pub(super) fn write_security_options(forbids_new_privileges: &bool) -> Value {
    if *forbids_new_privileges {
        json!([NO_NEW_PRIVILEGES])
    } else {
        Value::Null
    }
}

pub(super) fn cpu_share(percent: u64) -> Result<CpuShare, SpecError> {
    CpuShare::from_percent(percent).ok_or_else(|| SpecError::invalid("cpu", &format!("{percent}%")))
}

/// The error for something that is refused like `key` in a Compose file.
pub(super) fn refusal(what: &str, key: &str) -> ApiError {
    let remedy = remedy(key).unwrap_or("remove it");
    ApiError::bad_request(format!("{} is not supported; {remedy}", excerpt(what)))
}

/// Replaces `list`, unless `given` is empty.
fn replace_list<T>(list: &mut Vec<T>, given: Vec<T>) {
    if !given.is_empty() {
        *list = given;
    }
}
