//! The PC under test, with the servers on it and Docker's clients.

use std::fs;
use std::os::unix::fs::symlink;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::Value;
use xtask::{doctor, process};

use super::linux;
use crate::guest::table;
use crate::linux_containers::ContainerHost;
use crate::net::guest::{GUEST, HOST};
use crate::s3::retry;

/// It also has BusyBox.
pub const REDIS_IMAGE: &str = "redis";
pub const PGBENCH_IMAGE: &str = "pgbench";

const CORES: u32 = 2;
const TIMEOUT: Duration = Duration::from_secs(600);
/// Containers find each other by name only in a network that the user has made.
const NETWORK: &str = "bench";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum System {
    RayOs,
    Docker,
    /// It has no containers. The servers are processes of one guest.
    Kvm,
}

impl System {
    pub fn name(self) -> &'static str {
        match self {
            System::RayOs => "RayOS",
            System::Docker => "Docker",
            System::Kvm => "KVM",
        }
    }
}

#[derive(PartialEq, Eq)]
pub struct Server {
    /// Also names its volume, and is a shell variable under KVM.
    pub name: String,
    pub image: &'static str,
    /// It is published under the same number, so that it needs no translation under KVM.
    pub port: Option<u16>,
    /// Where its volume is mounted.
    pub volume: Option<&'static str>,
    /// Words for a shell.
    pub command: String,
}

impl Server {
    pub fn new(name: &str, port: Option<u16>, command: String) -> Server {
        Server {
            name: name.into(),
            image: REDIS_IMAGE,
            port,
            volume: None,
            command,
        }
    }
}

pub struct Pc {
    pub host: ContainerHost,
    system: System,
    running: Vec<Server>,
}

impl Pc {
    pub fn boot(system: System) -> Result<Pc> {
        eprintln!("  booting {}", system.name());
        let host = match system {
            System::RayOs => ContainerHost::boot(CORES)?,
            System::Docker => ContainerHost::boot_with(CORES, linux::boot_docker)?,
            System::Kvm => ContainerHost::boot_with(CORES, linux::boot_kvm)?,
        };
        let mut pc = Pc {
            host,
            system,
            running: Vec::new(),
        };
        if system == System::RayOs {
            pc.write_certificate()?;
        }
        if system != System::Kvm {
            pc.prepare_docker()?;
        }
        Ok(pc)
    }

    fn write_certificate(&mut self) -> Result<()> {
        let host = &mut self.host;
        host.run("user create docker --role operator --share unlimited")?;
        let certificate = host.run("user certificate create docker")?;
        for name in ["ca.pem", "cert.pem", "key.pem"] {
            let lines = table(&certificate, name).and_then(|it| it["lines"].as_array());
            let lines = lines.with_context(|| format!("the certificate has no {name}"))?;
            let lines = Vec::from_iter(lines.iter().filter_map(Value::as_str));
            fs::write(host.scratch.path().join(name), lines.join("\n") + "\n")?;
        }
        Ok(())
    }

    /// Also runs a container, so that no load pays for what a system does only once.
    fn prepare_docker(&self) -> Result<()> {
        for (name, program) in [
            ("docker", doctor::find_docker()),
            ("docker-compose", doctor::find_compose()),
        ] {
            let program = program.with_context(|| format!("{name} is not installed"))?;
            symlink(program, self.host.scratch.path().join(name))?;
        }
        self.host.registry.push_redis_image()?;
        retry(|| self.client("docker version"))?;
        self.client(&format!("docker network create {NETWORK}"))?;
        let image = self.reference(REDIS_IMAGE);
        self.client(&format!("docker run --rm {image} true"))?;
        Ok(())
    }

    /// Runs a shell line on the host, in the PC's network and its scratch directory. Docker's clients talk to the PC.
    pub fn client(&self, line: &str) -> Result<String> {
        let directory = self.host.scratch.path();
        let mut path = process::search_path();
        path.insert(0, directory.into());
        let mut shell = self.host.namespace.command("sh")?;
        shell.args(["-ec", line]).current_dir(directory);
        shell.env_clear().env("PATH", std::env::join_paths(path)?);
        shell.env("DOCKER_CONFIG", directory);
        if self.system == System::RayOs {
            shell.env("DOCKER_HOST", format!("tcp://{GUEST}:2376"));
            shell.env("DOCKER_TLS_VERIFY", "1");
        } else {
            shell.env("DOCKER_HOST", format!("tcp://{GUEST}:2375"));
        }
        process::checked_output(&mut shell, TIMEOUT)
    }

    pub fn reference(&self, image: &str) -> String {
        format!("{HOST}:{}/{image}:1", self.host.registry.port)
    }

    /// Starts those of `servers` that do not run yet, and removes all others.
    pub fn run_only(&mut self, servers: Vec<Server>) -> Result<()> {
        let running = std::mem::take(&mut self.running);
        for server in running.iter().filter(|it| !servers.contains(it)) {
            self.remove(&server.name)?;
        }
        for server in servers.iter().filter(|it| !running.contains(it)) {
            self.start(server)?;
        }
        self.running = servers;
        Ok(())
    }

    fn start(&mut self, server: &Server) -> Result<()> {
        let Server { name, command, .. } = server;
        if self.system == System::Kvm {
            let root = server.image;
            let line = format!("chroot /mnt/{root} {command} >/{name}.log 2>&1 & {name}=$!");
            return linux::run(&mut self.host.guest, &line).map(drop);
        }

        let mut line = format!("docker run --detach --name {name} --network {NETWORK}");
        if let Some(port) = server.port {
            line += &format!(" --publish {port}:{port}");
        }
        if let Some(path) = server.volume {
            line += &format!(" --volume {name}:{path}");
        }
        let image = self.reference(server.image);
        self.client(&format!("{line} {image} {command}")).map(drop)
    }

    fn remove(&mut self, name: &str) -> Result<()> {
        if self.system == System::Kvm {
            let line = format!("kill ${name}; wait ${name}; true");
            linux::run(&mut self.host.guest, &line)?;
        } else {
            self.client(&format!("docker rm --force {name}"))?;
        }
        Ok(())
    }

    pub fn available_bytes(&mut self) -> Result<f64> {
        if self.system == System::RayOs {
            self.host.free_bytes()
        } else {
            linux::available_bytes(&mut self.host.guest)
        }
    }
}
