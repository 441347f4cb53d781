//! Parses and prints the options of `containers run`.

use super::outgoing::Destination;
use super::probe_settings::ProbeSettings;
use super::settings::{ContainerSettings, RestartPolicy};
use crate::workloads::name;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::failure::{Failure, shown};
use rayos_base::quantity::Quantity;
use rayos_base::tenant::Tenant;
use rayos_base::unit::Unit;

pub const OPTIONS: &[&str] = &[
    "--name",
    "--port",
    "--handler",
    "--env",
    "--volume",
    "--secret",
    "--pod",
    "--network",
    "--tenant",
    "--expose",
    "--connect",
    "--health",
    "--startup",
    "--liveness",
    "--readiness",
    "--memory",
    "--cpu",
    "--disk",
    "--bandwidth",
    "--restart",
    "--project",
    "--",
];

/// Options that can be changed after creation.
pub const CHANGEABLE: &[&str] = &["--memory", "--cpu", "--disk", "--bandwidth", "--restart"];

impl ContainerSettings {
    /// Applies the given options; fails on any that is not in `allowed`.
    pub fn change(&mut self, arguments: &[&str], allowed: &[&str]) -> Result<(), Failure> {
        let arguments = super::docker::translate(arguments);
        let mut arguments = arguments.iter().map(String::as_str);
        while let Some(option) = arguments.next() {
            if !allowed.contains(&option) {
                let known: Vec<&str> = allowed.iter().copied().filter(|it| *it != "--").collect();
                let more = match known.len() == allowed.len() {
                    true => "",
                    false => ", and arguments of the program follow --",
                };
                return Err(Failure::malformed(format_args!(
                    "unexpected \"{}\"; options are {}{more}",
                    shown(option),
                    known.join(", ")
                )));
            }
            if option == "--" {
                self.arguments = arguments.map(String::from).collect();
                break;
            }
            let value = arguments.next();
            let value =
                value.ok_or_else(|| Failure::malformed(format_args!("{option} needs a value")))?;
            self.set(option, value).ok_or_else(|| {
                let expected = expected(option);
                let value = shown(value);
                Failure::malformed(format_args!(
                    "invalid {option} \"{value}\"; expected {expected}"
                ))
            })?;
        }
        Ok(())
    }

    /// The arguments from which `parse` recreates these settings.
    pub fn to_arguments(&self) -> Vec<String> {
        let mut arguments = Vec::from(["--name".into(), self.name.to_string()]);
        let mut add = |option: &str, value: String| arguments.extend([option.into(), value]);
        self.network
            .iter()
            .for_each(|it| add("--network", it.to_string()));
        self.pod.iter().for_each(|it| add("--pod", it.to_string()));
        if self.tenant != Tenant::KERNEL {
            add("--tenant", self.tenant.to_string());
        }
        self.published().for_each(|it| add("--port", it));
        for port in &self.exposed {
            add("--expose", port.to_string());
        }
        for destination in &self.destinations {
            add("--connect", destination.to_string());
        }
        self.environment
            .iter()
            .for_each(|variable| add("--env", variable.clone()));
        self.volumes
            .iter()
            .for_each(|(volume, path)| add("--volume", format!("{volume}:{path}")));
        for name in &self.secrets {
            add("--secret", name.to_string());
        }
        for probe in &self.probes {
            add(probe.kind.option(), probe.text.clone());
        }
        if self.is_handler {
            add("--handler", "cgi".into());
        }
        for (option, bytes) in [
            (
                "--memory",
                Some(self.memory_bytes as u64).filter(|it| *it > 0),
            ),
            ("--disk", self.disk_bytes),
            ("--bandwidth", self.network_bytes_per_s),
        ] {
            match bytes {
                None => {}
                Some(bytes) if bytes > 0 && bytes % 1024 == 0 => {
                    add(option, format!("{}K", bytes / 1024))
                }
                Some(bytes) => add(option, bytes.to_string()),
            }
        }
        add("--cpu", format!("{}%", self.cpu_percent));
        add("--restart", self.restart.name().into());
        if let Some(project) = &self.project {
            add("--project", project.clone());
        }
        if !self.arguments.is_empty() {
            arguments.push("--".into());
            arguments.extend(self.arguments.iter().cloned());
        }
        arguments
    }

    fn set(&mut self, option: &str, value: &str) -> Option<()> {
        match option {
            "--name" => self.name = name::parse(value)?,
            "--network" if self.network.is_some() => return None,
            "--network" => self.network = Some(name::parse(value)?),
            "--pod" => self.pod = Some(name::parse(value)?),
            "--tenant" => self.tenant = Tenant::parse(value).filter(|it| !it.is_leased())?,
            "--project" => self.project = Some(value.into()),
            "--connect" => self.destinations.push(Destination::parse(value)?),
            "--secret" => {
                let name = name::parse(value).filter(|it| !self.secrets.contains(it));
                self.secrets.push(name?);
            }
            "--expose" => self.exposed.push(self.new_listener(value)?),
            "--port" => {
                let value = value.strip_suffix("/tcp").unwrap_or(value);
                let (port, inner) = value.split_once(':').unwrap_or((value, value));
                self.ports.push(parse_port(port)?);
                self.inner_ports.push(self.new_listener(inner)?);
            }
            "--handler" => self.is_handler = (value == "cgi").then_some(true)?,
            "--env" => {
                value.split_once('=').filter(|(name, _)| !name.is_empty())?;
                self.environment.push(value.into());
            }
            "--volume" => {
                let (name, path) = value.split_once(':')?;
                let name = name::parse(name)?;
                let is_known = self.volumes.iter().any(|it| it.0 == name || it.1 == path);
                let is_valid = path.starts_with('/') && !path.contains(':');
                (is_valid && !is_known).then_some(())?;
                self.volumes.push((name, path.into()));
            }
            "--health" | "--startup" | "--liveness" | "--readiness" => {
                let probe = ProbeSettings::parse(option, value)?;
                self.probes.retain(|it| it.kind != probe.kind);
                self.probes.push(probe);
            }
            "--memory" => self.memory_bytes = usize::try_from(parse_size(value)?).ok()?,
            "--disk" if value == "none" => self.disk_bytes = None,
            "--disk" if value == "0" => self.disk_bytes = Some(0),
            "--disk" => self.disk_bytes = Some(parse_size(value)?),
            "--bandwidth" if value == "none" => self.network_bytes_per_s = None,
            "--bandwidth" => self.network_bytes_per_s = Some(parse_size(value)?),
            "--cpu" => {
                let percent = value.strip_suffix('%').unwrap_or(value).parse().ok();
                self.cpu_percent = percent.filter(|percent| (1..=100).contains(percent))?;
            }
            _ => {
                let restart = RestartPolicy::ALL.into_iter().find(|it| it.name() == value);
                self.restart = restart?;
            }
        }
        Some(())
    }

    fn new_listener(&self, text: &str) -> Option<u16> {
        parse_port(text).filter(|port| self.listeners().all(|it| it != *port))
    }
}

fn parse_port(text: &str) -> Option<u16> {
    text.parse().ok().filter(|port| *port != 0)
}

fn parse_size(text: &str) -> Option<u64> {
    let parse = |text: &str| Quantity::parse(text, Unit::Bytes);
    // Docker writes 32m.
    let bytes = parse(text)
        .or_else(|| parse(&text.to_ascii_uppercase()))?
        .whole();
    bytes.filter(|bytes| *bytes > 0)
}

fn expected(option: &str) -> &'static str {
    match option {
        "--name" | "--pod" | "--secret" => "at most 32 letters, digits, - or _",
        "--network" => "the name of one network; see network list",
        "--port" => "a port of this node and maybe one of the container, such as 8081:80",
        "--expose" => "another port of the container, such as 6379",
        "--connect" => "a host and a port, such as db.example:5432",
        "--tenant" => "the number of a tenant, from 1 to 63",
        "--bandwidth" => "bytes per second, such as 1M",
        "--handler" => "cgi",
        "--env" => "a variable, such as LANG=en",
        "--volume" => "a folder and where the program finds it, such as data:/data",
        "--health" | "--startup" | "--liveness" | "--readiness" => {
            "/PATH, tcp or exec:ARGUMENTS, and maybe ,period=10s,timeout=5s,failures=3,delay=0s,port=80"
        }
        "--memory" | "--disk" => "a size, such as 16M",
        "--cpu" => "a share of one core, such as 50%",
        _ => "never, on-failure or always",
    }
}
