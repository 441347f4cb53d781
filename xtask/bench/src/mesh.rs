//! `bench mesh`: compares the load balancer and the mesh with HAProxy and nginx as web proxies.

use std::cell::RefCell;
use std::fs;
use std::process::{Child, Command, Stdio};
use std::rc::Rc;
use std::time::Duration;

use anyhow::Context;
use xtask::namespace::Namespace;
use xtask::process;
use xtask::qemu::QemuConfig;
use xtask::workspace::TempDir;

use super::comparison::Bench;
use super::disk::image::Image;
use super::guest::Guest;
use super::net::guest::{GUEST, HOST, PREFIX_LEN, TapGuest};
use super::net::linux_guest::{self, NGINX, READY_MARKER};
use super::net::load::{HTTP_CONNECTIONS, measure_handshakes, measure_http, measure_url};
use super::quantity::RatioTarget;
use super::runs::{Metric, NamedSystem, PARITY_METRICS, Report, SystemUnderTest, compare};
use super::s3::retry;

const HAPROXY: &str = "/usr/sbin/haproxy";
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
const MEMORY_MIB: u32 = 512;
/// Size of the disk, which is needed because the mesh keeps its services in the replicated store.
const DISK_MIB: usize = 1024;

/// Ports of the guests.
const CONNECTIONS: u16 = 8080;
pub const REQUESTS: u16 = 8000;
const REQUESTS_OF_NGINX: u16 = 8001;
pub const TLS: u16 = 8443;
const TLS_OF_NGINX: u16 = 8444;

const CONNECTION_RATE: &[Metric] = &[Metric::rate("connections", RatioTarget::AtLeast(1.0))];

/// Configuration of the backend server on the host.
const BACKEND_CONF: &str = "worker_processes 1;
error_log stderr crit;
pid nginx.pid;
daemon off;
events { worker_connections 1024; }
http {
  access_log off;
  keepalive_requests 100000000;
  server { listen HOST:9000 backlog=1024; location / { return 200 'a short answer\n'; } }
}
";

const HAPROXY_CONF: &str = "global
  nbthread 1
defaults
  timeout connect 5s
  timeout client 60s
  timeout server 60s
listen connections
  mode tcp
  bind :8080
  server backend HOST:9000
listen requests
  mode http
  bind :8000
  bind :8443 ssl crt /tls.pem ssl-min-ver TLSv1.3 ciphersuites TLS_CHACHA20_POLY1305_SHA256
  http-reuse always
  server backend HOST:9000
";

const NGINX_CONF: &str = "user root;
worker_processes 1;
error_log /dev/null crit;
pid /run/nginx.pid;
events { worker_connections 1024; }
http {
  access_log off;
  keepalive_requests 100000000;
  upstream backend { server HOST:9000; keepalive 64; keepalive_requests 100000000; }
  server {
    listen 8001 backlog=1024;
    listen 8444 ssl backlog=1024;
    ssl_certificate /tls.pem;
    ssl_certificate_key /tls.pem;
    ssl_protocols TLSv1.3;
    ssl_conf_command Ciphersuites TLS_CHACHA20_POLY1305_SHA256;
    location / { proxy_pass http://backend; proxy_http_version 1.1; proxy_set_header Connection ''; }
  }
}
";

const SERVERS: &str = "/usr/sbin/haproxy -D -f /haproxy.cfg
/usr/sbin/nginx -c /nginx.conf
echo 'services run'
/bin/busybox sleep 1000000";

/// A load, and the port that serves it on each guest.
#[derive(Clone, Copy)]
struct Scenario {
    rayos: u16,
    linux: u16,
    load: Load,
}

#[derive(Clone, Copy)]
enum Load {
    Requests,
    TlsRequests,
    Handshakes,
}

/// A guest that acts as a proxy between the client and the server.
struct Proxy {
    tap: TapGuest,
    _backend: Option<Backend>,
}

/// The proxy's backend server.
pub struct Backend {
    server: Child,
    _files: TempDir,
}

pub fn bench() -> anyhow::Result<Bench> {
    let share = |proxy| Rc::new(RefCell::new(proxy));
    let image = Image::create_in_cache("mesh.img", DISK_MIB)?;
    let rayos = share(Proxy::boot(Some(image), boot_rayos)?);
    let linux = share(Proxy::boot(None, boot_linux)?);

    let tcp = [("HAProxy", CONNECTIONS)];
    let http = [("HAProxy", REQUESTS), ("nginx", REQUESTS_OF_NGINX)];
    let https = [("HAProxy", TLS), ("nginx", TLS_OF_NGINX)];
    let mut comparisons = Vec::new();
    for (passed_on, load, own, port, peers) in [
        (
            "TCP connections",
            Load::Requests,
            "lb",
            CONNECTIONS,
            &tcp[..],
        ),
        ("HTTP requests", Load::Requests, "mesh", REQUESTS, &http),
        ("HTTPS requests", Load::TlsRequests, "mesh", TLS, &https),
        ("new TLS connections", Load::Handshakes, "mesh", TLS, &https),
    ] {
        let ours: NamedSystem<Scenario> = (own.to_string(), rayos.clone());
        let values = match load {
            Load::Handshakes => CONNECTION_RATE,
            _ => PARITY_METRICS,
        };
        for (name, peer_port) in peers {
            let peer: NamedSystem<Scenario> = (name.to_string(), linux.clone());
            let scenario = Scenario {
                rayos: port,
                linux: *peer_port,
                load,
            };
            comparisons.extend(compare(passed_on, scenario, &ours, &peer, values));
        }
    }

    Ok(Bench {
        name: "mesh",
        notes: vec![format!(
            "`wrk` asks over {HTTP_CONNECTIONS} connections that stay. It and the server, nginx with a short answer, run on this host; the guest passes on connections byte by byte, or requests one by one. With TLS, all use X25519 and an ECDSA P-256 certificate. The peers use ChaCha20-Poly1305, RayOS the cipher that it finds faster; new connections come from `h2load`, each with a full handshake and one request. The guest that is not measured stands still."
        )],
        comparisons,
    })
}

fn boot_rayos(config: QemuConfig) -> anyhow::Result<Guest> {
    let mut guest = Guest::boot_rayos(config.setting(&format!("ip={GUEST}/{PREFIX_LEN}")))?;
    guest.format_disk()?;
    for line in [
        &format!("lb create proxy {CONNECTIONS}"),
        &format!("lb add proxy {HOST}:9000"),
        &format!("mesh register backend {HOST}:9000"),
        "mesh routes add all --to backend",
        "tls reload",
    ] {
        guest.run_rayos(line, COMMAND_TIMEOUT)?;
    }
    Ok(guest)
}

fn boot_linux(config: QemuConfig) -> anyhow::Result<Guest> {
    let linux = linux_guest::linux_with_servers("proxies", &[HAPROXY, NGINX], SERVERS, |root| {
        let host = HOST.to_string();
        fs::write(
            root.join("haproxy.cfg"),
            HAPROXY_CONF.replace("HOST", &host),
        )?;
        fs::write(root.join("nginx.conf"), NGINX_CONF.replace("HOST", &host))?;
        fs::write(root.join("tls.pem"), certificate()?)?;
        Ok(())
    })?;
    let config = config.setting(&format!("net.ifnames=0 address={GUEST}/{PREFIX_LEN}"));
    Guest::boot_linux(config, &linux.kernel, &linux.initramfs, READY_MARKER)
}

/// Generates a certificate and key of the same type as those that a node generates for itself.
fn certificate() -> anyhow::Result<String> {
    let mut openssl = Command::new("openssl");
    openssl.args(
        "req -x509 -noenc -subj /CN=linux -newkey ec -pkeyopt group:P-256 -keyout -".split(' '),
    );
    process::checked_output(&mut openssl, COMMAND_TIMEOUT)
}

impl Proxy {
    /// Starts the backend first, so that the guest's health checks find it.
    fn boot(
        image: Option<Image>,
        boot: fn(QemuConfig) -> anyhow::Result<Guest>,
    ) -> anyhow::Result<Self> {
        let mut _backend = None;
        let tap = TapGuest::boot(image, |config, namespace| {
            _backend = Some(Backend::start(namespace)?);
            boot(config.memory_mib(MEMORY_MIB))
        })?;
        Ok(Proxy { tap, _backend })
    }
}

impl Backend {
    /// Starts the server, and makes the mesh of a paused machine send all requests to it.
    pub fn behind_mesh(machine: &mut TapGuest) -> anyhow::Result<Backend> {
        let backend = Backend::start(&machine.namespace)?;
        machine.guest.resume()?;
        for line in [
            "mesh set backend --check none",
            &format!("mesh register backend {HOST}:9000"),
            "mesh routes add all --to backend",
            "tls reload",
            &format!("net fetch http://{HOST}:9000/"),
        ] {
            retry(|| machine.guest.run_rayos(line, COMMAND_TIMEOUT))?;
        }
        machine.guest.pause()?;
        Ok(backend)
    }

    fn start(namespace: &Namespace) -> anyhow::Result<Backend> {
        let files = TempDir::new().context("cannot create a temporary directory")?;
        let configuration = BACKEND_CONF.replace("HOST", &HOST.to_string());
        fs::write(files.path().join("nginx.conf"), configuration)?;
        let mut server = namespace.command("nginx")?;
        server
            .arg("-p")
            .arg(files.path())
            .args(["-c", "nginx.conf"]);
        let server = server.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        Ok(Backend {
            server,
            _files: files,
        })
    }
}

impl SystemUnderTest<Scenario> for Proxy {
    fn measure(&mut self, scenario: &Scenario) -> anyhow::Result<Report> {
        let port = if self.tap.guest.is_rayos() {
            scenario.rayos
        } else {
            scenario.linux
        };
        self.tap.guest.resume()?;
        let https = format!("https://{GUEST}:{port}/");
        let report = match scenario.load {
            Load::Requests => measure_http(&self.tap.namespace, GUEST, port),
            Load::TlsRequests => measure_url(&self.tap.namespace, &https),
            Load::Handshakes => measure_handshakes(&self.tap.namespace, &https),
        };
        self.tap.guest.pause()?;
        report
    }

    fn command_line(&self) -> String {
        self.tap.guest.command_line().to_string()
    }
}

impl Drop for Backend {
    fn drop(&mut self) {
        process::kill_tree(&mut self.server);
    }
}
