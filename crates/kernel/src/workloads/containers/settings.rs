//! A container's settings, from options such as `--name web --port 8081`.

use super::images::stem;
use super::options::ContainerOptions;
use super::outgoing::Destination;
use super::probe_settings::{ProbeAction, ProbeSettings};
use crate::workloads::name::{self, Name};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use rayos_base::failure::Failure;
use rayos_base::fixed::Text;
use rayos_base::tenant::Tenant;

/// Default allowance for memory growth beyond the initial size.
const DEFAULT_GROWTH_BYTES: usize = 4 << 20;

named_enum! {
    /// Whether a program is restarted after it has ended.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum RestartPolicy {
        Never => "never",
        OnFailure => "on-failure",
        Always => "always",
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ContainerSettings {
    pub name: Name,
    /// The image name as the user gave it.
    pub image: String,
    /// Identifies the program, even if the image name is reassigned.
    pub digest: Digest,
    pub pod: Option<Name>,
    /// `Tenant::KERNEL` means that the pod leases a tenant of its own.
    pub tenant: Tenant,
    /// The Compose file that the container belongs to.
    pub project: Option<String>,
    /// The container that this `exec` or probe container belongs to. Such containers are not persisted.
    pub parent: Option<Name>,
    /// Placed by the cluster scheduler. Such containers are not persisted either.
    pub is_scheduled: bool,
    /// The container-side port for each entry of `ports`.
    pub inner_ports: Vec<u16>,
    /// Ports that are not published on the node.
    pub exposed: Vec<u16>,
    /// Allowed destinations of outgoing connections.
    pub destinations: Vec<Destination>,
    /// The virtual network that the container is attached to.
    pub network: Option<Name>,
    /// Ports published on the node.
    pub ports: Vec<u16>,
    /// The node speaks HTTP at its ports, and runs the program for each request.
    pub is_handler: bool,
    pub environment: Vec<String>,
    /// Volume names and their mount paths.
    pub volumes: Vec<(Name, String)>,
    pub secrets: Vec<Name>,
    /// At most one of each kind.
    pub probes: Vec<ProbeSettings>,
    pub arguments: Vec<String>,
    /// Memory limit; 0 selects the default.
    pub memory_bytes: usize,
    /// CPU limit, in percent of one core.
    pub cpu_percent: u64,
    /// Limit for files and volumes together.
    pub disk_bytes: Option<u64>,
    /// Bandwidth limit for both directions together.
    pub network_bytes_per_s: Option<u64>,
    pub restart: RestartPolicy,
}

impl Default for ContainerSettings {
    fn default() -> Self {
        Self {
            name: Name::new(),
            image: String::new(),
            digest: Digest::default(),
            pod: None,
            network: None,
            tenant: Tenant::KERNEL,
            project: None,
            parent: None,
            is_scheduled: false,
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
            restart: RestartPolicy::Never,
        }
    }
}

impl ContainerSettings {
    pub fn parse(image: &str, options: &[&str]) -> Result<Self, Failure> {
        Self::new(image, RestartPolicy::Never).with_options(options)
    }

    pub fn new(image: &str, restart: RestartPolicy) -> Self {
        Self {
            name: name_of(image),
            image: image.into(),
            restart,
            ..Self::default()
        }
    }

    /// Applies the options, and checks that the settings are consistent.
    pub fn with_options(mut self, options: &[&str]) -> Result<Self, Failure> {
        if self.image.starts_with('-') {
            return Err(Failure::malformed(format_args!(
                "the image comes first, then its options"
            )));
        }
        self.change(options, ContainerOptions::All)?;
        if !self.secrets.is_empty() && self.volumes.iter().any(|it| it.1 == "/") {
            return Err(Failure::malformed(format_args!(
                "a volume at / would hide the secrets"
            )));
        }
        if self.is_handler && self.listeners().next().is_none() {
            return Err(Failure::malformed(format_args!("--handler needs a --port")));
        }
        for probe in &self.probes {
            if !matches!(probe.action, ProbeAction::Exec(_))
                && probe.listener(self.listeners()).is_none()
            {
                let option = probe.kind.option();
                return Err(Failure::malformed(format_args!(
                    "{option} needs a --port or --expose that it can connect to"
                )));
            }
        }
        Ok(self)
    }

    /// The container-side ports, in descriptor order.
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

    /// The environment as the program gets it. As in `.env` files, a value in double quotes may have escapes.
    pub fn variables(&self) -> Vec<String> {
        let unquoted = |variable: &str| {
            let (name, value) = variable.split_once('=')?;
            let value: String = serde_json::from_str(value).ok()?;
            (!value.contains('\0')).then(|| format!("{name}={value}"))
        };
        let all = self.environment.iter();
        all.map(|it| unquoted(it).unwrap_or_else(|| it.clone()))
            .collect()
    }

    /// The parent's name, or else the container's own.
    pub fn owner(&self) -> &Name {
        self.parent.as_ref().unwrap_or(&self.name)
    }

    /// Settings for another instance of the program, without ports.
    pub fn for_exec(&self, name: Name, arguments: Vec<String>) -> Self {
        Self {
            name,
            arguments,
            parent: Some(self.owner().clone()),
            network: None,
            project: None,
            ports: Vec::new(),
            inner_ports: Vec::new(),
            exposed: Vec::new(),
            probes: Vec::new(),
            restart: RestartPolicy::Never,
            is_handler: false,
            is_scheduled: false,
            ..self.clone()
        }
    }

    /// Chooses the memory limit for a program that initially needs `min_bytes`.
    pub fn memory_limit(&self, min_bytes: usize, free: usize) -> Result<usize, String> {
        let limit = match self.memory_bytes {
            0 => min_bytes
                .saturating_add(DEFAULT_GROWTH_BYTES)
                .min(free.max(min_bytes)),
            bytes => bytes,
        };
        if limit < min_bytes {
            return Err(format!(
                "the program needs {} KiB of memory from the start; give it more with --memory",
                min_bytes.div_ceil(1 << 10)
            ));
        }
        if limit > free {
            return Err(format!(
                "not enough memory: {} needs {} MiB, and {} MiB are free for containers; stop one, or give the node more memory",
                self.name,
                limit.div_ceil(1 << 20),
                free >> 20
            ));
        }
        Ok(limit)
    }
}

/// The default container name, derived from the image or file name.
fn name_of(image: &str) -> Name {
    name::parse(stem(image)).unwrap_or_else(|| Text::truncated("container"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_parse_and_round_trip() {
        let line = "--name web -p 8081:80 -e A=1 -v data:/data --health /well --memory 16M --cpu 50% \
            --pod shop --tenant 2 --expose 81 --connect db.example:5432 --connect [fd00::1]:80 --secret key \
            --readiness tcp,port=81,period=1s --disk 1M --bandwidth 1000 --restart always -- --verbose x";
        let options: Vec<&str> = line.split(' ').collect();
        let settings =
            ContainerSettings::parse("apps/hello.wasm", &options).expect("they are valid");
        assert_eq!(settings.name.as_str(), "web");
        assert_eq!((settings.ports[0], settings.memory_bytes), (8081, 16 << 20));
        assert_eq!(
            (settings.cpu_percent, settings.restart),
            (50, RestartPolicy::Always)
        );
        assert_eq!(settings.arguments, ["--verbose", "x"]);
        let saved = settings.to_arguments();
        let saved: Vec<&str> = saved.iter().map(String::as_str).collect();
        assert_eq!(
            ContainerSettings::parse("apps/hello.wasm", &saved),
            Ok(settings)
        );
    }

    #[test]
    fn a_program_gets_the_memory_that_it_needs_and_some_more() {
        let plain = ContainerSettings::parse("hello:1", &[]).expect("there is nothing wrong");
        assert_eq!(plain.name.as_str(), "hello");
        assert_eq!(plain.memory_limit(1 << 20, 9 << 20), Ok(5 << 20));
        assert_eq!(plain.memory_limit(1 << 20, 3 << 20), Ok(3 << 20));
        assert!(plain.memory_limit(6 << 20, 5 << 20).is_err());
    }

    #[test]
    fn invalid_options_are_rejected() {
        for options in [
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
            assert!(
                ContainerSettings::parse("a.wasm", options).is_err(),
                "{options:?}"
            );
        }
    }
}
