//! A second site, which no fault destroys: an S3 server for the backups, and a machine on which they are restored.
//!
//! Invariant: its clock is never ahead of the cluster's while they share a segment, because a segment has one clock.

use crate::chaos::Sim;
use crate::chaos::machines::CLOCK_ORIGIN;
use crate::segment::Segment;
use crate::{DiskSettings, Settings, SimDisk, World};
use rayos_base::network_port::NetworkPort;
use rayos_base::time::{Duration, Instant};

pub(super) const URL: &str = "http://10.77.0.60:9000/vault/chaos";
pub(super) const KEY_FILE: &str = "backups.key";
const SERVER: usize = 0;
const DRILL: usize = 1;
/// The last byte of the address in `URL`.
const SERVER_HOST: usize = 60;
const DISK_MEBIBYTES: u64 = 256;
const BOOT_TIME: Duration = Duration::from_secs(2);
/// More than the server takes to start.
const START_TIME: Duration = Duration::from_secs(10);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) struct Offsite {
    world: World,
    /// A restored machine claims the cluster's addresses, so it has a segment of its own.
    drill_lan: Segment,
    /// The contents of `KEY_FILE`.
    pub(super) keys: String,
}

impl Offsite {
    pub(crate) async fn start(sim: &Sim) -> Result<Self, String> {
        sim.sleep((Instant::ZERO + START_TIME).since(sim.now()))
            .await;
        let drill_lan = Segment::new(0);
        let machine = |node: usize, lan: &Segment| Settings {
            seed: sim.below(u64::MAX),
            memory_bytes: 1 << 30,
            command_line: format!("shell=framed ip=10.77.0.{}/24", SERVER_HOST + node),
            rtc: Some(CLOCK_ORIGIN),
            segments: vec![lan.clone()],
            disks: vec![DiskSettings::ssd(DISK_MEBIBYTES)],
            ..Settings::default()
        };
        let mut offsite = Self {
            world: World::new(vec![machine(SERVER, sim.lan()), machine(DRILL, &drill_lan)]),
            drill_lan,
            keys: String::new(),
        };
        offsite.world.crash(DRILL);
        offsite.start_storage(SERVER)?;
        offsite.exec(SERVER, "diststore put vault/first object")?;
        offsite.keys = offsite.exec(SERVER, "diststore keys create backup")?;
        Ok(offsite)
    }

    fn start_storage(&mut self, node: usize) -> Result<(), String> {
        self.world.run_for(BOOT_TIME);
        self.world.format_disk(node, "disk0");
        self.world.run_for(BOOT_TIME);
        self.exec(node, "diststore start --replicas 1").map(drop)
    }

    pub(crate) fn catch_up(&mut self, now: Instant) {
        self.world.run_for(now.since(self.world.now()));
    }

    /// Moves the server from the cluster's segment to that of the drill.
    pub(super) fn disconnect(&mut self) {
        let port = &mut self.world.machine(SERVER).ports[0];
        *port = self.drill_lan.add_port(port.info().name);
        self.world.power_cycle(SERVER);
    }

    /// Restores a whole backup on a blank machine. The site must be disconnected.
    pub(super) fn restore(&mut self, id: u64) -> Result<(), String> {
        self.world.crash(DRILL);
        self.world.machine(DRILL).disks[0] = SimDisk::new(0, DiskSettings::ssd(DISK_MEBIBYTES), id);
        self.world.restart(DRILL);
        self.start_storage(DRILL)?;
        self.world.put_file(DRILL, KEY_FILE, self.keys.as_bytes())?;
        let line = format!("backup restore {URL} --key {KEY_FILE} --id {id}");
        self.exec(DRILL, &line).map(drop)
    }

    pub(super) fn exec_restored(&mut self, line: &str) -> Result<String, String> {
        self.exec(DRILL, line)
    }

    fn exec(&mut self, node: usize, line: &str) -> Result<String, String> {
        match self.world.try_exec(node, line, COMMAND_TIMEOUT) {
            Some(answer) if answer.has_succeeded => Ok(answer.text),
            Some(answer) => Err(format!("offsite: {line}: {}", answer.text)),
            None => Err(format!("offsite: {line}: no answer")),
        }
    }
}
