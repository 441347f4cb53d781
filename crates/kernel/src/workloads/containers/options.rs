//! Parses and prints the options of `containers run`.

use super::docker;
use super::outgoing::Destination;
use super::probe_settings::{ProbeKind, ProbeSettings};
use super::settings::{ContainerSettings, RestartPolicy};
use crate::workloads::name;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::failure::Failure;
use rayos_base::options::{Choice, read};
use rayos_base::quantity::Quantity;
use rayos_base::tenant::Tenant;
use rayos_base::unit::Unit;

const NAME: &str = "at most 32 letters, digits, - or _";
const SIZE: &str = "a size, such as 16M";
const CPU_SHARE: &str = "a share of one core, such as 50%";
const PROBE: &str =
    "/PATH, tcp or exec:ARGUMENTS, and maybe ,period=10s,timeout=5s,failures=3,delay=0s,port=80";

const FIXED: &[Choice<ContainerSettings>] = choices! { it, word;
    "--name" NAME => it.name = name::parse(word)?;
    "--port" "a port of this node and maybe one of the container, such as 8081:80" => {
        let word = word.strip_suffix("/tcp").unwrap_or(word);
        let (port, inner) = word.split_once(':').unwrap_or((word, word));
        it.ports.push(parse_port(port)?);
        it.inner_ports.push(it.new_listener(inner)?);
    };
    "--handler" "cgi" => it.is_handler = (word == "cgi").then_some(true)?;
    "--env" "a variable, such as LANG=en" => {
        word.split_once('=').filter(|(name, _)| !name.is_empty())?;
        it.environment.push(word.into());
    };
    "--volume" "a folder and where the program finds it, such as data:/data" => {
        let (name, path) = word.split_once(':')?;
        let name = name::parse(name)?;
        let is_known = it.volumes.iter().any(|it| it.0 == name || it.1 == path);
        (path.starts_with('/') && !path.contains(':') && !is_known).then_some(())?;
        it.volumes.push((name, path.into()));
    };
    "--secret" NAME => it.secrets.push(name::parse(word).filter(|name| !it.secrets.contains(name))?);
    "--pod" NAME => it.pod = Some(name::parse(word)?);
    "--network" "the name of one network; see network list" =>
        it.network = Some(name::parse(word).filter(|_| it.network.is_none())?);
    "--tenant" "the number of a tenant, from 1 to 63" => it.tenant = Tenant::parse(word).filter(|it| !it.is_leased())?;
    "--expose" "another port of the container, such as 6379" => it.exposed.push(it.new_listener(word)?);
    "--connect" "a host and a port, such as db.example:5432" => it.destinations.push(Destination::parse(word)?);
    "--health" PROBE => it.set_probe(ProbeKind::Health, word)?;
    "--startup" PROBE => it.set_probe(ProbeKind::Startup, word)?;
    "--liveness" PROBE => it.set_probe(ProbeKind::Liveness, word)?;
    "--readiness" PROBE => it.set_probe(ProbeKind::Readiness, word)?;
};

/// Options that can be changed after creation.
const CHANGEABLE: &[Choice<ContainerSettings>] = choices! { it, word;
    "--memory" SIZE => it.memory_bytes = usize::try_from(parse_size(word)?).ok()?;
    "--cpu" CPU_SHARE => it.cpu_percent = cpu_share(word.strip_suffix('%').unwrap_or(word).parse().ok()?)?;
    "--disk" SIZE => it.disk_bytes = match word {
        "none" => None,
        "0" => Some(0),
        _ => Some(parse_size(word)?),
    };
    "--bandwidth" "bytes per second, such as 1M" =>
        it.network_bytes_per_s = if word == "none" { None } else { Some(parse_size(word)?) };
    "--restart" "never, on-failure or always" => it.restart = match word {
        "no" | "false" => RestartPolicy::Never,
        "unless-stopped" => RestartPolicy::Always,
        _ => RestartPolicy::parse(word)?,
    };
};

const PROJECT: &[Choice<ContainerSettings>] = choices! { it, word;
    "--project" "a file" => it.project = Some(word.into());
};

/// The options that a command accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ContainerOptions {
    All,
    Changeable,
}

impl ContainerOptions {
    const fn tables(self) -> &'static [&'static [Choice<ContainerSettings>]] {
        match self {
            Self::All => &[FIXED, CHANGEABLE, PROJECT],
            Self::Changeable => &[CHANGEABLE],
        }
    }

    /// Includes `--`, if the program's arguments may follow.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        let names = self.tables().iter().copied().flatten().map(|it| it.name);
        names.chain((self == Self::All).then_some("--"))
    }

    pub fn contains(self, option: &str) -> bool {
        self.names().any(|it| it == option)
    }
}

impl ContainerSettings {
    /// Applies the given options; fails on any that is not in `allowed`.
    pub fn change(&mut self, arguments: &[&str], allowed: ContainerOptions) -> Result<(), Failure> {
        let mut arguments = arguments.iter().copied();
        while let Some(argument) = arguments.find(|it| !docker::DETACH.contains(it)) {
            if argument == "--" && allowed == ContainerOptions::All {
                self.arguments = arguments.map(String::from).collect();
                break;
            }
            match argument
                .split_once('=')
                .filter(|_| argument.starts_with('-'))
            {
                Some((option, value)) => self.set(option, Some(value), allowed)?,
                None => self.set(argument, arguments.next(), allowed)?,
            }
        }
        Ok(())
    }

    /// Applies one option, which may have Docker's spelling.
    pub fn set(
        &mut self,
        option: &str,
        value: Option<&str>,
        allowed: ContainerOptions,
    ) -> Result<(), Failure> {
        if option == "--cpus"
            && let Some(Ok(cores)) = value.map(str::parse::<f64>)
        {
            let percent = (cores * 100.0 + 0.5) as u64;
            let invalid = format_args!("invalid --cpu \"{percent}%\"; expected {CPU_SHARE}");
            self.cpu_percent = cpu_share(percent).ok_or_else(|| Failure::malformed(invalid))?;
            return Ok(());
        }
        let option = docker::native_name(option);
        let words = [&[option], value.as_slice()].concat();
        read(&words, allowed.tables(), self).map_err(|mut failure| {
            if allowed == ContainerOptions::All && !allowed.contains(option) {
                failure.text += ", and arguments of the program follow --";
            }
            failure
        })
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

    fn set_probe(&mut self, kind: ProbeKind, text: &str) -> Option<()> {
        self.probes.retain(|it| it.kind != kind);
        self.probes.push(ProbeSettings::parse(kind, text)?);
        Some(())
    }

    fn new_listener(&self, text: &str) -> Option<u16> {
        parse_port(text).filter(|port| self.listeners().all(|it| it != *port))
    }
}

fn cpu_share(percent: u64) -> Option<u64> {
    (1..=100).contains(&percent).then_some(percent)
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
