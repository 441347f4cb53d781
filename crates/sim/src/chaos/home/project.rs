//! Random Compose projects.

use super::{CLUSTER_ADDRESS, IMAGE_VERSIONS, MOVE_NAS, NAS_PATH, REHEARSAL, SHARED_PATH};
use crate::chaos::Sim;
use serde_json::{Value, json};
use std::net::{Ipv4Addr, SocketAddrV4};

/// The database, two services that use it and share a volume, and a hub that has an address on the LAN.
const ROLES: [&str; 4] = ["db", "web", "worker", "hub"];
const INNER_PORT: u16 = 80;
const PUBLISHED_PORT_FIRST: u16 = 3000;
const LAN_HOST_FIRST: u8 = 70;

#[derive(Clone, Debug)]
pub(super) struct Project {
    pub name: &'static str,
    pub services: Vec<Service>,
    pub version: u32,
    /// Whether the last service of this version exits at once.
    pub is_broken: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Service {
    role: &'static str,
    /// The name of the container, and its host name.
    pub name: String,
    /// Where clients reach the service.
    pub address: SocketAddrV4,
    pub volume: &'static str,
    /// The numbers of its files, on its volume and on the shared path. No other service has them.
    pub file: u8,
    pub shared_file: Option<u8>,
    pub shared_path: &'static str,
    pub memory_mebibytes: u64,
    has_memory_limit: bool,
    /// Without a policy, the container is started again only if its node has failed.
    pub has_restart_policy: bool,
    start_seconds: u64,
    stop_seconds: u64,
}

impl Project {
    /// `index` is the project's position in the home.
    pub fn choose(sim: &Sim, name: &'static str, index: usize) -> Self {
        let mut services = Vec::new();
        for (position, role) in ROLES.into_iter().enumerate() {
            let is_dhcp_server = index == 0 && role == "hub" && sim.dhcp_host.borrow().is_some();
            if position < 2 || is_dhcp_server || sim.one_in(3) {
                let number = (index * ROLES.len() + position) as u8;
                services.push(Service::choose(sim, name, role, number));
            }
        }

        // Two such services do not always fit on one node.
        let node_mebibytes = sim.world().machine(0).settings.memory_bytes >> 20;
        let large = sim.below(services.len() as u64) as usize;
        services[large].memory_mebibytes = node_mebibytes * (20 + sim.below(30)) / 100;
        Self {
            name,
            services,
            version: 1,
            is_broken: false,
        }
    }

    /// Returns the project's Compose file as JSON, which is a subset of YAML.
    pub fn compose_file(&self) -> String {
        let mut file = json!({"name": self.name});
        for service in &self.services {
            file["services"][service.role] = self.describe(service);
            file["volumes"][service.volume] = json!({});
        }
        file.to_string()
    }

    /// Returns a Compose file whose only container appends to a service's files, if possible also a shared one.
    pub fn rehearsal_file(&self) -> String {
        let sharing = self.services.iter().find(|it| it.shared_file.is_some());
        let service = sharing.unwrap_or(&self.services[0]);

        let mut commands = vec![format!("open /data/{}", service.file)];
        commands.extend(service.shared_file.map(|it| format!("open /media/{it}")));
        commands.push("append; sync".into());

        let described = self.describe(service);
        let mut file = json!({"name": REHEARSAL});
        file["volumes"][service.volume] = json!({});
        file["services"][service.role] = json!({
            "image": described["image"],
            "hostname": REHEARSAL,
            "command": [commands.join("; ")],
            "volumes": described["volumes"],
        });
        file.to_string()
    }

    pub fn lan_addresses(&self) -> impl Iterator<Item = Ipv4Addr> {
        let on_lan = self.services.iter().filter(|it| it.is_on_lan());
        on_lan.map(|it| *it.address.ip())
    }

    pub fn hub(&self) -> Option<&Service> {
        self.services.iter().find(|it| it.is_on_lan())
    }

    /// What the service answers to a client.
    pub fn answer_of(&self, service: &Service) -> String {
        format!("{}:{}", service.name, self.version)
    }

    fn describe(&self, service: &Service) -> Value {
        let mut volumes = vec![format!("{}:/data", service.volume)];
        if service.shared_file.is_some() {
            volumes.push(format!("{}:/media", service.shared_path));
        }
        let mut entry = json!({
            "image": format!("app:{}", 1 + self.version % IMAGE_VERSIONS),
            "hostname": service.name,
            "command": [self.script(service)],
            "volumes": volumes,
        });

        if service.has_restart_policy {
            entry["restart"] = json!("unless-stopped");
        }
        if service.has_memory_limit {
            entry["mem_limit"] = json!(format!("{}M", service.memory_mebibytes + 8));
        }
        if service.is_on_lan() {
            entry["network_mode"] = json!("host");
            entry["labels"] = json!({"rayos.lan-ip": service.address.ip().to_string()});
        } else {
            entry["ports"] = json!([format!("{}:{INNER_PORT}", service.address.port())]);
        }

        if service.needs_database() {
            entry["depends_on"] = json!({"db": {"condition": "service_healthy"}});
        } else if service.role == "db" {
            let test = json!(["CMD", "/script", format!("need localhost {INNER_PORT}")]);
            entry["healthcheck"] = json!({"test": test, "interval": "4s"});
        }
        entry
    }

    fn script(&self, service: &Service) -> String {
        let is_last = self
            .services
            .last()
            .is_some_and(|it| it.name == service.name);
        if self.is_broken && is_last {
            return "sleep 1; exit 3".into();
        }

        let mut commands = Vec::new();
        if service.needs_database() {
            commands.push(format!("need db {INNER_PORT}"));
        }
        commands.push(format!("open /data/{}", service.file));
        commands.extend(service.shared_file.map(|it| format!("open /media/{it}")));
        commands.push(format!("use {}", service.memory_mebibytes));
        commands.push(format!("sleep {}", service.start_seconds));
        commands.push(format!("listen {INNER_PORT} {}", self.answer_of(service)));

        // One record is always unsynced, and one is written while the container stops.
        commands.push("repeat; append; sync; append; sleep 3".into());
        commands.push(format!("trap; sleep {}; append", service.stop_seconds));
        commands.join("; ")
    }
}

impl Service {
    /// `number` is unique in the home.
    fn choose(sim: &Sim, project: &str, role: &'static str, number: u8) -> Self {
        let lan_address = Ipv4Addr::new(10, 77, 0, LAN_HOST_FIRST + number);
        let port = PUBLISHED_PORT_FIRST + u16::from(number);
        let (volume, address) = match role {
            "db" => ("db", SocketAddrV4::new(CLUSTER_ADDRESS, port)),
            "hub" => ("hub", SocketAddrV4::new(lan_address, INNER_PORT)),
            _ => ("files", SocketAddrV4::new(CLUSTER_ADDRESS, port)),
        };
        let may_use_nas = role != "db" && sim.is_enabled(MOVE_NAS);
        // A NAS has at least one client: the first service that is no database.
        let uses_nas = may_use_nas && (number == 1 || sim.one_in(3));
        let uses_shared_path = uses_nas || role != "db" && sim.one_in(2);
        Self {
            role,
            name: format!("{project}-{role}-1"),
            address,
            volume,
            file: 2 * number + 1,
            shared_file: uses_shared_path.then_some(2 * number + 2),
            shared_path: if uses_nas { NAS_PATH } else { SHARED_PATH },
            memory_mebibytes: 1 + sim.below(16),
            has_memory_limit: sim.one_in(5),
            has_restart_policy: sim.one_in(2),
            start_seconds: sim.below(4),
            stop_seconds: sim.below(4),
        }
    }

    fn is_on_lan(&self) -> bool {
        self.role == "hub"
    }

    fn needs_database(&self) -> bool {
        matches!(self.role, "web" | "worker")
    }
}
