//! A specification that sets every field, for the tests of all parsers.
//!
//! The struct literals below name every field, so a new field does not compile until it has a value here. Each parser
//! (such as the shell's or the Docker API's) has a test that compares its result with this example. That test then
//! fails until the parser sets the new field, or until the test lists the field as unsupported by that parser.

use crate::health::{Health, Probe, ProbeAction};
use crate::lifecycle::{Lifecycle, RestartPolicy};
use crate::mounts::{CLUSTER_TIME_ZONE, Mounts};
use crate::name::Name;
use crate::network::Network;
use crate::placement::{GroupPolicy, Placement};
use crate::process::Process;
use crate::project::ProjectName;
use crate::resources::{CpuShare, Resources};
use crate::security::Security;
use crate::spec::ServiceSpec;
use crate::text::TextForm;
use alloc::string::String;
use alloc::vec::Vec;
use core::num::NonZeroU32;
use rayos_base::tenant::Tenant;
use rayos_base::time::Duration;

fn values<T: TextForm>(texts: &[&str]) -> Vec<T> {
    texts.iter().filter_map(|it| T::parse_text(it)).collect()
}

fn texts(texts: &[&str]) -> Vec<String> {
    texts.iter().copied().map(String::from).collect()
}

impl ServiceSpec {
    /// Returns a valid specification in which no field has its default value.
    pub fn example() -> Self {
        Self {
            project: ProjectName::parse("shop"),
            process: Process {
                entrypoint: Some(texts(&["/bin/run", "a b"])),
                arguments: texts(&["--verbose", "it's"]),
                environment: texts(&["A=1", "B=x, y"]),
                user: Some("www:www".into()),
                working_directory: Some("/srv".into()),
                is_handler: true,
                has_init: true,
                has_terminal: true,
                is_interactive: true,
                is_stdin_once: true,
                stop_signal: Some("SIGINT".into()),
                stop_timeout: Some(Duration::from_secs(90)),
            },
            resources: Resources {
                memory_bytes: Some(64 << 20),
                memory_reservation_bytes: Some(16 << 20),
                cpu: CpuShare::from_percent(50),
                cpu_rt_runtime: Some(Duration::from_micros(2500)),
                cpu_rt_period: Some(Duration::from_millis(20)),
                pids_limit: Some(9),
                disk_bytes: Some(1 << 30),
                network_bytes_per_s: Some(1000),
                shm_bytes: Some(1 << 20),
                ulimits: values(&["memlock=-1", "nofile=1024:4096"]),
                log_bytes: Some(6 << 20),
                log_age: Some(Duration::from_secs(2 * 86_400)),
            },
            mounts: Mounts {
                volumes: values(&["shop-data:/data", "shop-data/a/b:/b:ro,nocopy"]),
                tmpfs: values(&["/run", "/tmp:exec,size=1m"]),
                secrets: values(&["key", "token:/etc/token"]),
                network_mounts: values(&[
                    "'//nas/my media' /media cifs username=a",
                    "nas:/a /a nfs",
                ]),
                shared: values(&["/mnt/media:/all", "/mnt/media/tv:/tv:ro"]),
                localtime: Some(CLUSTER_TIME_ZONE.into()),
                has_modules: true,
                docker_socket: Some("/var/run/docker.sock".into()),
                has_read_only_root: true,
            },
            network: Network {
                ports: values(&["8081:80", "53/udp"]),
                loopback_ports: values(&["8082:81", "54/udp"]),
                lan: TextForm::parse_text("host"),
                lan_ip: TextForm::parse_text("192.168.1.53"),
                mac_address: TextForm::parse_text("02:42:c0:a8:01:35"),
                exposed: Vec::from([81, 82]),
                http_port: Some(81),
                virtual_network: Name::parse_text("lan"),
                project_networks: values(&["shop-back", "front"]),
                memberships: values(&["proxy,alias=a,ip=fd00::2,link=b:c", "mail"]),
                aliases: texts(&["www", "shop.example"]),
                addresses: values(&["172.20.0.2", "fd00::3"]),
                is_internal: true,
                destinations: values(&["db.example:5432", "[fd00::1]:80"]),
                hostname: Some("www".into()),
                extra_hosts: values(&["db:10.0.0.5", "host:host-gateway", "mail:::1"]),
                name_servers: values(&["10.0.0.2", "10.0.0.3"]),
                dns_search: texts(&["home.arpa", "lan"]),
                dns_options: texts(&["ndots:2", "rotate"]),
                metrics: TextForm::parse_text("81/stats"),
                is_scraper: true,
            },
            security: Security {
                tenant: Tenant::new(2).unwrap_or(Tenant::KERNEL),
                key_prefixes: texts(&["shop:", "cart:"]),
                buckets: texts(&["photos", "invoices"]),
                added_capabilities: texts(&["KILL", "NET_ADMIN"]),
                dropped_capabilities: texts(&["CHOWN", "MKNOD"]),
                groups: texts(&["7", "audio"]),
                forbids_new_privileges: true,
                sysctls: values(&["net.core.somaxconn=1024", "vm.swappiness=1"]),
                has_all_privileges: true,
                devices: texts(&["/dev/fuse", "/dev/net/tun"]),
            },
            health: Health {
                check: Some(Probe {
                    action: ProbeAction::shell(&texts(&["check 'a,b' || exit 1"])),
                    port: None,
                    delay: None,
                    period: Some(Duration::from_secs(5)),
                    timeout: Some(Duration::from_millis(1500)),
                    failures: NonZeroU32::new(2),
                    start_period: Some(Duration::from_secs(60)),
                    start_interval: Some(Duration::from_secs(1)),
                }),
                startup: Probe::parse_text("exec:ready now,delay=2s"),
                liveness: Probe::parse_text("/live,port=81,period=3s"),
                readiness: Probe::parse_text("tcp,port=80"),
            },
            lifecycle: Lifecycle {
                restart: RestartPolicy::OnFailure(NonZeroU32::new(3)),
                dependencies: values(&["shop-db", "shop-migrate:completed"]),
            },
            placement: Placement {
                pod: Name::parse_text("shop-pod"),
                group: Name::parse_text("shop-all"),
                policy: GroupPolicy::AntiAffinity,
                node: Some(2),
                priority: 7,
                gpus: 1,
                is_exclusive: true,
            },
        }
    }

    /// Returns the options in which `self` differs from the example, sorted and without duplicates.
    pub fn differences_from_example(&self) -> Vec<&'static str> {
        let own = self.list_options();
        let example = Self::example().list_options();
        let mut names = Vec::new();
        for option in own.iter().chain(&example) {
            if own.contains(option) != example.contains(option) && !names.contains(&option.0) {
                names.push(option.0);
            }
        }
        names.sort_unstable();
        names
    }
}
