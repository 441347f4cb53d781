//! Serves the Linux images of `tests/images` to tests and benchmarks.

use std::fs;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::examples;
use crate::namespace::Namespace;
use crate::process::{self, KillOnDrop, checked_output};
use crate::workspace::{self, TempDir};

const TIMEOUT: Duration = Duration::from_secs(600);
/// The password is `sesame`.
const HTPASSWD: &str = "alice:$2b$04$D6DeUP1ZtwFGeB.ZnWbWsulWDwv690ki4JLVZf4qR9CY71QslrcF.\n";
const OPENTELEMETRY: &str = "opentelemetry-sdk==1.45.1 opentelemetry-exporter-otlp-proto-http==1.45.1 \
    opentelemetry-instrumentation-wsgi==0.66b1 opentelemetry-instrumentation-urllib==0.66b1";

pub struct StockRegistry {
    pub port: u16,
    namespace: Option<PathBuf>,
    _guards: (KillOnDrop, TempDir),
}

impl StockRegistry {
    /// Starts `docker-registry` on loopback, with `busybox:1` and its broken variants.
    pub fn start() -> Result<Self> {
        Self::start_at(Ipv4Addr::LOCALHOST, None, None)
    }

    /// Like `start`, at all addresses of a network namespace.
    pub fn start_in(namespace: &Namespace) -> Result<Self> {
        let path = namespace.proc_path();
        namespace.run_inside(|| Self::start_at(Ipv4Addr::UNSPECIFIED, Some(path), None))?
    }

    /// Like `start_in`, only for the user `alice` with the password `sesame`.
    pub fn start_private_in(namespace: &Namespace) -> Result<Self> {
        let path = namespace.proc_path();
        namespace
            .run_inside(|| Self::start_at(Ipv4Addr::UNSPECIFIED, Some(path), Some(HTPASSWD)))?
    }

    fn start_at(host: Ipv4Addr, namespace: Option<&Path>, htpasswd: Option<&str>) -> Result<Self> {
        let storage = TempDir::new()?;
        let script = workspace::root().join("tests/images/busybox.py");
        checked_output(
            Command::new("python3").arg(script).arg(storage.path()),
            TIMEOUT,
        )?;

        let address = TcpListener::bind((host, 0))?.local_addr()?;
        let config = storage.path().join("registry.yml");
        let root = storage.path().display();
        let mut text = format!(
            "version: 0.1\nstorage: {{filesystem: {{rootdirectory: '{root}'}}}}\nhttp: {{addr: '{address}'}}\n"
        );
        if let Some(htpasswd) = htpasswd {
            fs::write(storage.path().join("htpasswd"), htpasswd)?;
            text += &format!("auth: {{htpasswd: {{realm: tests, path: '{root}/htpasswd'}}}}\n");
        }
        fs::write(&config, text)?;

        let mut command = command_in("docker-registry", namespace);
        command
            .arg("serve")
            .arg(config)
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let registry = process::spawn_long_lived(command)?;

        let started = Instant::now();
        while TcpStream::connect(address).is_err() {
            ensure!(started.elapsed() < TIMEOUT, "the registry does not start");
            std::thread::sleep(Duration::from_millis(20));
        }

        Ok(Self {
            port: address.port(),
            namespace: namespace.map(Path::to_path_buf),
            _guards: (registry, storage),
        })
    }

    /// Adds `nginx:1` and `postgres:1`.
    pub fn push_debian_images(&self) -> Result<()> {
        let images = debian_images()?;
        self.push(&images, "nginx")?;
        self.push(&images, "postgres")
    }

    /// Adds `pgbench:1`, which is `postgres:1` with a database that is ready for pgbench.
    pub fn push_pgbench_image(&self) -> Result<()> {
        self.push(&pgbench_image()?, "pgbench")
    }

    /// Adds `redis:1`, which also has BusyBox.
    pub fn push_redis_image(&self) -> Result<()> {
        self.push(&redis_image()?, "redis")
    }

    /// Adds the images that the projects in `tests/applications` name.
    pub fn push_application_images(&self) -> Result<()> {
        let images = application_images()?;
        let names = ["pgagent", "tinyproxy", "knot"];
        names.iter().try_for_each(|name| self.push(&images, name))
    }

    /// Moves the tag `pgagent:1` to an image that has `REVISION=second` in its environment.
    pub fn push_updated_pgagent_image(&self) -> Result<()> {
        let images = workspace::cached_dir("updated-image", |directory| {
            let mut script = Command::new(workspace::root().join("tests/images/updated.sh"));
            script.arg(application_images()?.join("oci"));
            checked_output(script.current_dir(directory), TIMEOUT).map(drop)
        })?;
        self.push(&images, "pgagent")
    }

    /// Adds the images that the projects in `tests/applications/home` name, except Traefik's.
    pub fn push_home_images(&self) -> Result<()> {
        let images = home_images()?;
        let names = ["stand-in", "dnsmasq", "rclone", "wireguard"];
        names.iter().try_for_each(|name| self.push(&images, name))
    }

    /// Adds stand-ins for the public images that the Compose files in `examples` name.
    pub fn push_example_images(&self) -> Result<()> {
        let images = build_once("example-images", "tests/images/examples.sh")?;
        for (name, reference) in [
            ("python", "python:3.11-slim"),
            ("redis-7.0", "redis:7.0"),
            ("redis-7.2", "redis:7.2"),
            ("caddy", "caddy:2"),
            ("dnsmasq", "dockurr/dnsmasq:latest"),
            ("rclone", "rclone/rclone:latest"),
        ] {
            self.push_as(&images, name, reference)?;
        }
        Ok(())
    }

    /// Adds `large:1`, a web server with 1 GB in 50,000 files.
    pub fn push_large_image(&self) -> Result<()> {
        self.push(
            &build_once("large-image", "tests/images/large.sh")?,
            "large",
        )
    }

    /// Adds `postfix:1`, which relays mail for the private ranges, and also has BusyBox.
    pub fn push_postfix_image(&self) -> Result<()> {
        let images = build_once("postfix-image", "tests/images/postfix.sh")?;
        self.push(&images, "postfix")
    }

    /// Adds `traefik:1`, with the program on the `PATH`.
    pub fn push_traefik_image(&self) -> Result<()> {
        self.push(
            &build_once("traefik-image", "tests/images/traefik.sh")?,
            "traefik",
        )
    }

    /// Adds stand-ins for the images of Docker Hub that `tests/clients/docker` names.
    pub fn push_hub_images(&self) -> Result<()> {
        let images = hub_images()?;
        for name in ["alpine", "busybox", "hello-world", "postgres"] {
            self.push_tag(&images, name, "latest")?;
        }
        self.push_tag(&images, "alpine", "3.10")
    }

    /// Adds a stand-in for `prom/prometheus`.
    pub fn push_prometheus_image(&self) -> Result<()> {
        let images = workspace::cached_dir("prometheus-image", |directory| {
            let mut script = Command::new(workspace::root().join("tests/images/prometheus.sh"));
            script.arg(application_packages()?);
            checked_output(script.current_dir(directory), TIMEOUT).map(drop)
        })?;
        self.push_tag(&images, "prom/prometheus", "latest")
    }

    /// Adds `traced:1`, a web application that uses OpenTelemetry's library for Python.
    pub fn push_traced_image(&self) -> Result<()> {
        let packages = examples::python_package_with_dependencies(OPENTELEMETRY)?;
        let images = workspace::cached_dir("traced-image", |directory| {
            let mut script = Command::new(workspace::root().join("tests/images/opentelemetry.sh"));
            checked_output(script.arg(packages).current_dir(directory), TIMEOUT).map(drop)
        })?;
        self.push(&images, "traced")
    }

    fn push(&self, images: &Path, name: &str) -> Result<()> {
        self.push_tag(images, name, "1")
    }

    fn push_tag(&self, images: &Path, name: &str, tag: &str) -> Result<()> {
        self.push_as(images, name, &format!("{name}:{tag}"))
    }

    fn push_as(&self, images: &Path, name: &str, reference: &str) -> Result<()> {
        let port = self.port;
        let line = format!(
            "copy --dest-tls-verify=false oci:oci:{name} docker://127.0.0.1:{port}/{reference}"
        );
        let mut skopeo = command_in("skopeo", self.namespace.as_deref());
        checked_output(skopeo.current_dir(images).args(line.split(' ')), TIMEOUT).map(drop)
    }
}

fn command_in(program: &str, namespace: Option<&Path>) -> Command {
    match namespace {
        Some(namespace) => process::bound_command_in(Path::new(program), namespace),
        None => process::bound_command(Path::new(program)),
    }
}

fn debian_images() -> Result<PathBuf> {
    build_once("debian-images", "tests/images/debian.sh")
}

fn application_images() -> Result<PathBuf> {
    build_once("application-images", "tests/images/applications.sh")
}

/// Returns the extracted packages of the applications, which include their clients.
pub fn application_packages() -> Result<PathBuf> {
    Ok(application_images()?.join("debian"))
}

fn home_images() -> Result<PathBuf> {
    build_once("home-images", "tests/images/home.sh")
}

/// Returns the extracted packages of a home's applications, which include a NAS's servers and WireGuard's client.
pub fn home_packages() -> Result<PathBuf> {
    Ok(home_images()?.join("debian"))
}

fn build_once(name: &str, script: &str) -> Result<PathBuf> {
    workspace::cached_dir(name, |directory| {
        let mut script = Command::new(workspace::root().join(script));
        checked_output(script.current_dir(directory), TIMEOUT).map(drop)
    })
}

fn hub_images() -> Result<PathBuf> {
    workspace::cached_dir("hub-images", |directory| {
        let mut script = Command::new(workspace::root().join("tests/images/hub.sh"));
        script.arg(application_images()?);
        checked_output(script.current_dir(directory), TIMEOUT).map(drop)
    })
}

fn pgbench_image() -> Result<PathBuf> {
    workspace::cached_dir("pgbench-image", |directory| {
        let mut script = Command::new(workspace::root().join("tests/images/pgbench.sh"));
        script.arg(debian_images()?.join("oci"));
        checked_output(script.current_dir(directory), TIMEOUT).map(drop)
    })
}

/// Returns the unpacked files of `pgbench:1`. PostgreSQL's programs are in `usr/pgbin`.
pub fn pgbench_root() -> Result<PathBuf> {
    Ok(pgbench_image()?.join("bundle/rootfs"))
}

fn redis_image() -> Result<PathBuf> {
    build_once("redis-image", "tests/images/redis.sh")
}

/// Returns the unpacked files of `redis:1`.
pub fn redis_root() -> Result<PathBuf> {
    Ok(redis_image()?.join("bundle/rootfs"))
}
