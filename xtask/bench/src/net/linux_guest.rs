//! Builds Linux guests with network drivers, an address and servers.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use xtask::linux;
use xtask::process;
use xtask::workspace;

pub const NGINX: &str = "/usr/sbin/nginx";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);

/// Printed by the guest once all services run.
pub const READY_MARKER: &str = "services run";

/// Init script: loads the drivers in dependency order, sets the address from the kernel command line, and starts the
/// servers.
const INIT: &str = r#"#!/bin/busybox sh
/bin/busybox mkdir -p /proc /dev /tmp /var/log/nginx /var/lib/nginx /run
/bin/busybox mount -t proc none /proc
/bin/busybox mount -t devtmpfs none /dev
MODULES
/bin/busybox ip link set lo up
/bin/busybox ip addr add $address dev eth0
/bin/busybox ip link set eth0 up
while /bin/busybox ip link show eth0 | /bin/busybox grep -q NO-CARRIER; do /bin/busybox usleep 100000; done
SERVERS
"#;

/// The commands that start the servers. They read the page's length from the kernel command line.
const SERVERS: &str = r"/bin/busybox head -c $page_bytes /dev/zero | /bin/busybox tr '\0' r >/page
/usr/sbin/nginx -c /nginx.conf
exec /services";

/// nginx's fastest setup for a static file: one worker, no log, keep-alive.
const NGINX_CONF: &str = "user root;
worker_processes 1;
error_log /dev/null crit;
pid /run/nginx.pid;
events { worker_connections 1024; }
http {
  access_log off;
  sendfile on;
  tcp_nopush on;
  keepalive_requests 100000000;
  open_file_cache max=16;
  default_type text/html;
  server { listen 80 backlog=1024; location / { root /; try_files /page =404; } }
}
";

pub fn prepare() -> anyhow::Result<linux::Guest> {
    linux_with_servers("network", &[NGINX], SERVERS, |root| {
        fs::write(root.join("nginx.conf"), NGINX_CONF)?;
        let source = "xtask/bench/src/net/guest_program.rs";
        compile_for_guest(source, &root.join("services"))
    })
}

/// Builds a guest that starts `programs` with `commands`. `fill` adds the files that the programs need.
pub fn linux_with_servers(
    name: &str,
    programs: &[&str],
    commands: &str,
    fill: impl FnOnce(&Path) -> anyhow::Result<()>,
) -> anyhow::Result<linux::Guest> {
    let modules = linux::with_hardware_drivers(linux::NETWORK_MODULES);
    let name = format!("initramfs-{name}");
    let init = INIT.replace("SERVERS", commands);
    let fill = |root: &Path| {
        // The servers look up user names, which requires `/etc/passwd` and `/etc/group`.
        fs::create_dir_all(root.join("etc"))?;
        fs::write(root.join("etc/passwd"), "root:x:0:0::/:/bin/sh\n")?;
        fs::write(root.join("etc/group"), "root:x:0:\n")?;
        fill(root)
    };
    linux::Guest::with_initramfs(|version| {
        linux::make_initramfs(&name, version, programs, &modules, &init, fill)
    })
}

/// Compiles a program for a guest, statically linked. `source` is relative to the workspace.
pub fn compile_for_guest(source: &str, program: &Path) -> anyhow::Result<()> {
    let mut rustc = Command::new(std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()));
    rustc
        .current_dir(workspace::root())
        .args([
            "--edition",
            "2024",
            "-O",
            "-C",
            "target-feature=+crt-static",
            "-C",
            "strip=symbols",
            "-o",
        ])
        .arg(program)
        .arg(source);
    process::checked_output(&mut rustc, RESPONSE_TIMEOUT).map(drop)
}
