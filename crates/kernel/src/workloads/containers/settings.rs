//! What somebody wants of a container, such as `--name web --port 8081`.

use super::images::stem;
use super::outgoing::Destination;
use super::probe_settings::{ProbeSettings, Question};
use crate::base::digest::Digest;
use crate::base::fixed::Text;
use crate::base::quantity::Quantity;
use crate::base::tenant::Tenant;
use crate::base::unit::Unit;
use crate::subsystem::{Failure, shown};
use crate::workloads::name::{self, Name};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

/// By which a program's memory may grow unless somebody says otherwise.
const GROWTH_USUAL: usize = 4 << 20;

pub const OPTIONS: &[&str] = &[
    "--name",
    "--port",
    "--handler",
    "--env",
    "--volume",
    "--secret",
    "--pod",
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

/// Those that can be changed later.
pub const CHANGEABLE: &[&str] = &["--memory", "--cpu", "--disk", "--bandwidth", "--restart"];

/// What happens when its program has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Restart {
    Never,
    OnFailure,
    Always,
}

impl Restart {
    pub const ALL: [Self; 3] = [Self::Never, Self::OnFailure, Self::Always];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Never => "never",
            Self::OnFailure => "on-failure",
            Self::Always => "always",
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Settings {
    pub name: Name,
    /// As somebody has named it.
    pub image: String,
    /// Its program, whatever the image is called by now.
    pub digest: Digest,
    pub pod: Option<Name>,
    pub tenant: Tenant,
    /// The Compose file that it belongs to.
    pub project: Option<String>,
    /// The container for which it runs as `exec` or as a probe. Such a one is not kept on the disk.
    pub beside: Option<Name>,
    /// The number that each of `ports` has in the container.
    inner_ports: Vec<u16>,
    /// Ports that only its pod reaches.
    exposed: Vec<u16>,
    /// Where it may connect to.
    pub destinations: Vec<Destination>,
    /// Of the node.
    pub ports: Vec<u16>,
    /// The node speaks HTTP at its ports, and runs the program for each request.
    pub is_handler: bool,
    pub environment: Vec<String>,
    /// Volumes, with the paths where the program finds them.
    pub volumes: Vec<(Name, String)>,
    pub secrets: Vec<Name>,
    /// At most one of each kind.
    pub probes: Vec<ProbeSettings>,
    pub arguments: Vec<String>,
    /// What its memory may grow to; 0 if nobody has said it.
    pub memory_bytes: usize,
    /// Of one core, in per cent.
    pub cpu_percent: u64,
    /// What its files and volumes may take together.
    pub disk_bytes: Option<u64>,
    /// Both directions together.
    pub network_bytes_per_s: Option<u64>,
    pub restart: Restart,
}

impl Settings {
    pub fn parse(image: &str, words: &[&str]) -> Result<Self, Failure> {
        let mut settings = Self {
            name: name_of(image),
            image: image.into(),
            digest: Digest::default(),
            pod: None,
            tenant: Tenant::KERNEL,
            project: None,
            beside: None,
            inner_ports: Vec::new(),
            exposed: Vec::new(),
            destinations: Vec::new(),
            ports: Vec::new(),
            is_handler: false,
            environment: Vec::new(),
            volumes: Vec::new(),
            secrets: Vec::new(),
            probes: Vec::new(),
            arguments: Vec::new(),
            memory_bytes: 0,
            cpu_percent: 100,
            disk_bytes: None,
            network_bytes_per_s: None,
            restart: Restart::Never,
        };
        settings.change(words, OPTIONS)?;
        if settings.is_handler && settings.listeners().next().is_none() {
            return Err(Failure::malformed(format_args!("--handler needs a --port or --expose")));
        }
        if !settings.secrets.is_empty() && settings.volumes.iter().any(|it| it.1 == "/") {
            return Err(Failure::malformed(format_args!("a volume at / would hide the secrets")));
        }
        for probe in &settings.probes {
            if !matches!(probe.question, Question::Exec(_))
                && probe.listener(settings.listeners()).is_none()
            {
                let option = probe.kind.option();
                return Err(Failure::malformed(format_args!(
                    "{option} needs a --port or --expose that it can connect to"
                )));
            }
        }
        Ok(settings)
    }

    /// The ports as the container knows them, in the order of their descriptors.
    pub fn listeners(&self) -> impl Iterator<Item = u16> {
        self.inner_ports.iter().chain(&self.exposed).copied()
    }

    /// The values of `--port`.
    pub fn published(&self) -> impl Iterator<Item = String> {
        let pairs = self.ports.iter().zip(&self.inner_ports);
        pairs.map(|(port, inner)| match port == inner {
            true => port.to_string(),
            false => format!("{port}:{inner}"),
        })
    }

    /// Its own name, or that of the container beside which it runs.
    pub fn owner(&self) -> &Name {
        self.beside.as_ref().unwrap_or(&self.name)
    }

    /// For running the program once more, without ports.
    pub fn for_exec(&self, name: Name, arguments: Vec<String>) -> Self {
        Self {
            name,
            arguments,
is_handler: false,
            beside: Some(self.owner().clone()),
            project: None,
            ports: Vec::new(),
            inner_ports: Vec::new(),
            exposed: Vec::new(),
            probes: Vec::new(),
            restart: Restart::Never,
            ..self.clone()
        }
    }

    /// Follows the options that stand there, of those that are allowed.
    pub fn change(&mut self, words: &[&str], allowed: &[&str]) -> Result<(), Failure> {
        let mut words = words.iter().copied();
        while let Some(option) = words.next() {
            let option = match option {
                "-p" => "--port",
                "-e" => "--env",
                "-v" => "--volume",
                other => other,
            };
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
                self.arguments = words.map(String::from).collect();
                break;
            }
            let value = words.next();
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

    /// The words that `parse` makes these settings of.
    pub fn words(&self) -> Vec<String> {
        let mut words = Vec::from(["--name".into(), self.name.to_string()]);
        let mut add = |option: &str, value: String| words.extend([option.into(), value]);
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
if self.is_handler { add("--handler", "cgi".into()); }
        for probe in &self.probes {
            add(probe.kind.option(), probe.word.clone());
        }
        for (option, bytes) in [
            ("--memory", Some(self.memory_bytes as u64)),
            ("--disk", self.disk_bytes),
            ("--bandwidth", self.network_bytes_per_s),
        ] {
            match bytes {
                None | Some(0) => {}
                Some(bytes) if bytes % 1024 == 0 => add(option, format!("{}K", bytes / 1024)),
                Some(bytes) => add(option, bytes.to_string()),
            }
        }
        add("--cpu", format!("{}%", self.cpu_percent));
        add("--restart", self.restart.name().into());
        if let Some(project) = &self.project {
            add("--project", project.clone());
        }
        if !self.arguments.is_empty() {
            words.push("--".into());
            words.extend(self.arguments.iter().cloned());
        }
        words
    }

    /// What its memory may grow to, if it wants so much from the start.
    pub fn fit(&self, least: usize, free: usize) -> Result<usize, String> {
        let most = match self.memory_bytes {
            0 => least.saturating_add(GROWTH_USUAL).min(free.max(least)),
            bytes => bytes,
        };
        if most < least {
            return Err(format!(
                "the program needs {} KiB of memory from the start; give it more with --memory",
                least >> 10
            ));
        }
        if most > free {
            return Err(format!(
                "not enough memory: {} needs {} MiB, and {} MiB are free for containers; stop one, or give the node more memory",
                self.name,
                most.div_ceil(1 << 20),
                free >> 20
            ));
        }
        Ok(most)
    }

    fn set(&mut self, option: &str, value: &str) -> Option<()> {
        match option {
            "--name" => self.name = name::parse(value)?,
            "--pod" => self.pod = Some(name::parse(value)?),
            "--tenant" => self.tenant = Tenant::parse(value)?,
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
            "--disk" => self.disk_bytes = Some(parse_size(value)?),
            "--bandwidth" if value == "none" => self.network_bytes_per_s = None,
            "--bandwidth" => self.network_bytes_per_s = Some(parse_size(value)?),
            "--cpu" => {
                let percent = value.strip_suffix('%').unwrap_or(value).parse().ok();
                self.cpu_percent = percent.filter(|percent| (1..=100).contains(percent))?;
            }
            _ => {
                let restart = Restart::ALL.into_iter().find(|it| it.name() == value);
                self.restart = restart?;
            }
        }
        Some(())
    }

    fn new_listener(&self, word: &str) -> Option<u16> {
        parse_port(word).filter(|port| self.listeners().all(|it| it != *port))
    }
}

fn parse_port(word: &str) -> Option<u16> {
    word.parse().ok().filter(|port| *port != 0)
}

fn parse_size(word: &str) -> Option<u64> {
    let bytes = Quantity::parse(word, Unit::Bytes)?.whole();
    bytes.filter(|bytes| *bytes > 0)
}

fn expected(option: &str) -> &'static str {
    match option {
        "--name" | "--pod" | "--secret" => "at most 32 letters, digits, - or _",
        "--port" => "a port of this node and maybe one of the container, such as 8081:80",
        "--expose" => "another port of the container, such as 6379",
        "--connect" => "a host and a port, such as db.example:5432",
        "--tenant" => "the number of a tenant, such as 1",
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

/// That of the image, or of its file.
fn name_of(image: &str) -> Name {
    name::parse(stem(image)).unwrap_or_else(|| Text::cut_from("container"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_those_that_people_know() {
        let line = "--name web -p 8081:80 -e A=1 -v data:/data --health /well --memory 16M --cpu 50% \
            --pod shop --tenant 2 --expose 81 --connect db.example:5432 --connect [fd00::1]:80 --secret key \
            --readiness tcp,port=81,period=1s --disk 1M --bandwidth 1000 --restart always -- --verbose x";
        let words: Vec<&str> = line.split(' ').collect();
        let settings = Settings::parse("apps/hello.wasm", &words).expect("they are valid");
        assert_eq!(settings.name.as_str(), "web");
        assert_eq!((settings.ports[0], settings.memory_bytes), (8081, 16 << 20));
        assert_eq!(
            (settings.cpu_percent, settings.restart),
            (50, Restart::Always)
        );
        assert_eq!(settings.arguments, ["--verbose", "x"]);
        let kept = settings.words();
        let kept: Vec<&str> = kept.iter().map(String::as_str).collect();
        assert_eq!(Settings::parse("apps/hello.wasm", &kept), Ok(settings));
    }

    #[test]
    fn a_program_gets_the_memory_that_it_needs_and_some_more() {
        let plain = Settings::parse("hello:1", &[]).expect("there is nothing wrong");
        assert_eq!(plain.name.as_str(), "hello");
        assert_eq!(plain.fit(1 << 20, 9 << 20), Ok(5 << 20));
        assert_eq!(plain.fit(1 << 20, 3 << 20), Ok(3 << 20));
        assert!(plain.fit(6 << 20, 5 << 20).is_err());
    }

    #[test]
    fn what_makes_no_sense_is_refused() {
        for words in [
            &["--port", "0"][..],
            &["--port"],
            &["--port", "8081:web"],
            &["--port", "8081:80", "--expose", "80"],
            &["--expose", "80", "--liveness", "tcp,port=81"],
            &["--liveness", "exec:,period=0s"],
            &["--connect", "db.example"],
            &["--env", "=1"],
            &["--memory", "0"],
            &["--volume", "data"],
            &["--health", "/"],
            &["--volume", "data:data"],
            &["--volume", "a:/a", "--volume", "a:/b"],
            &["--cpu", "0"],
            &["--restart", "perhaps"],
            &["--name", "a b"],
            &["--name", "."],
            &["hello"],
        ] {
            assert!(Settings::parse("a.wasm", words).is_err(), "{words:?}");
        }
    }
}
