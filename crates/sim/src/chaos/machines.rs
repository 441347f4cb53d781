//! The machines of a run, and how they become a cluster: installed from a stick and admitted, as users do it.

use super::{Setting, Sim, TOKEN, Task, join_all, rows};
use crate::boot::{make_stick, update_key_setting};
use crate::dhcp::{DhcpHost, DhcpServer};
use crate::guest::Witness;
use crate::segment::Segment;
use crate::{DiskModel, DiskSettings, Settings, SimDisk, SimTpm, TpmSettings};
use rayos_base::network_port::NetworkPort;
use rayos_base::prng::Prng;
use rayos_base::time::Duration;
use rayos_base::wall_time::WallTime;
use rayos_kernel::cluster::Cluster;
use rayos_kernel::registry::Lookup;
use serde_json::Value;
use std::net::Ipv4Addr;

/// One is enough, because a machine that was removed becomes a spare.
const SPARES: usize = 1;
/// The true time when a run begins. A clock that jumps back by days still shows a plausible date.
pub(super) const CLOCK_ORIGIN: WallTime =
    WallTime::from_secs(WallTime::EARLIEST_PLAUSIBLE.as_secs() + 30 * 86_400);
/// How long a person takes between two steps of an installation.
const STEP_PAUSE: Duration = Duration::from_secs(1);
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// The kind with which a home gets its addresses by DHCP.
pub(super) const EXPIRED_LEASES: &str = "expired-leases";
pub(super) const LEASE_SECONDS: u32 = 60;
const DHCP_SERVER_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 96);

/// Settings that must not change what clients see.
const OPTIONAL_SETTINGS: [&str; 5] = [
    "compress=fast",
    "foresight=off",
    "mdns=off",
    "recover=safe",
    "reserve=conservative",
];

/// Chooses the members, followed by the spares.
pub(super) fn choose(seed: u64, lan: &Segment) -> Vec<Settings> {
    lan.enable_switching();
    let mut prng = Prng::new(seed);
    let members = pick(&mut prng, &[3, 3, 3, 3, 4, 5]);
    let machine = |node| choose_machine(&mut prng, node, lan);
    (0..members + SPARES).map(machine).collect()
}

/// Chooses three members and a spare that run Linux containers. All have the same memory, so that the home still fits
/// when one has replaced another.
pub(super) fn choose_for_home(seed: u64, lan: &Segment, witness: &Witness) -> Vec<Settings> {
    lan.enable_switching();
    let mut prng = Prng::new(seed);
    let memory_bytes = pick(&mut prng, &[384 << 20, 512 << 20]);
    let machine = |node| Settings {
        memory_bytes,
        witness: Some(witness.on_machine(node)),
        ..choose_machine(&mut prng, node, lan)
    };
    (0..3 + SPARES).map(machine).collect()
}

fn choose_machine(prng: &mut Prng, node: usize, lan: &Segment) -> Settings {
    let mut command_line = format!(
        "shell=framed ip=10.77.0.{}/24 token={TOKEN} {}",
        node + 1,
        update_key_setting()
    );
    for setting in OPTIONAL_SETTINGS {
        if prng.one_in(5) {
            command_line = format!("{command_line} {setting}");
        }
    }
    // The slots for updates take 80 MiB of these.
    let mebibytes = pick(prng, &[224, 256, 320]);
    let mut disks = vec![choose_disk(prng, mebibytes)];
    if prng.one_in(4) {
        disks.push(choose_disk(prng, mebibytes));
    }
    Settings {
        seed: prng.next_u64(),
        cores: pick(prng, &[1, 2, 4]),
        memory_bytes: pick(prng, &[256 << 20, 512 << 20, 1 << 30]),
        command_line,
        has_boot_loader: true,
        rtc: Some(CLOCK_ORIGIN),
        segments: vec![lan.clone()],
        tpm: prng.one_in(3).then(TpmSettings::default),
        disks,
        ..Settings::default()
    }
}

fn choose_disk(prng: &mut Prng, mebibytes: u64) -> DiskSettings {
    let mut disk = match prng.below(8) {
        0 => DiskSettings::hdd(mebibytes),
        1 => DiskSettings {
            model: DiskModel::Fixed(Duration::from_millis(2)),
            ..DiskSettings::ssd(mebibytes)
        },
        _ => DiskSettings::ssd(mebibytes),
    };
    disk.jitter = Duration::from_micros(pick(prng, &[0, 100, 1000]));
    disk
}

fn pick<T: Copy>(prng: &mut Prng, of: &[T]) -> T {
    of[prng.below(of.len() as u64) as usize]
}

/// Has the machines lease their addresses from their next boot on.
fn use_dhcp(sim: &Sim) {
    let mut server = DhcpServer::new(1, sim.below(u64::MAX));
    server.address = DHCP_SERVER_ADDRESS;
    server.lease_seconds = LEASE_SECONDS;

    for node in sim.spares() {
        let address = sim.address(node);
        let mut world = sim.world();
        let machine = world.machine(node);
        let mac = machine.ports[0].info().hardware_address;
        server.reservations.insert(mac, address);

        let line = &mut machine.settings.command_line;
        *line = line.replace(&format!("ip={address}/24"), "ip=dhcp");
    }
    sim.dhcp_host
        .replace(Some(DhcpHost::new(sim.lan(), server)));
}

pub(super) async fn form_cluster(sim: &Sim) -> Result<(), String> {
    if sim.options.setting == Setting::Home && sim.is_enabled(EXPIRED_LEASES) {
        use_dhcp(sim);
    }

    let members = sim.world().node_count() - SPARES;
    (members..members + SPARES).for_each(|spare| sim.crash(spare));
    let mut installations: Vec<Task<'_, Result<(), String>>> = Vec::new();
    for node in 0..members {
        installations.push(Box::pin(install(sim, node)));
    }
    for outcome in join_all(installations).await {
        outcome?;
    }
    sim.exec(0, "cluster create").await?;
    sim.add_member(0, 1);
    for node in 1..members {
        sim.retry(STEP_TIMEOUT, async || admit(sim, node).await)
            .await?;
    }
    sim.exec(sim.any_member(), "diststore start").await?;
    sim.retry(STEP_TIMEOUT, async || sim.is_whole().await).await
}

/// Makes a machine a blank node, with new disks and a cleared TPM.
pub(super) async fn install(sim: &Sim, node: usize) -> Result<(), String> {
    let settings = sim.world().machine(node).settings.clone();
    let is_encrypted = settings.tpm.is_some() && sim.is_enabled("encryption") && sim.one_in(2);
    let option = if is_encrypted { " --encrypt" } else { "" };
    let new_disk =
        |index, disk: &DiskSettings| SimDisk::new(index, disk.clone(), sim.below(u64::MAX));
    let mut stick = new_disk(1, &DiskSettings::ssd(1));
    make_stick(&mut stick);
    let disks = vec![new_disk(0, &settings.disks[0]), stick];
    let mirror = settings.disks.get(1).map(|it| new_disk(1, it));
    let tpm = settings.tpm.map(|it| SimTpm::new(it, sim.below(u64::MAX)));

    sim.crash(node);
    sim.world().machine(node).disks = disks;
    sim.world().machine(node).tpm = tpm;
    sim.restart(node);
    sim.sleep(STEP_PAUSE).await;
    confirm(sim, node, &format!("install disk0{option}")).await?;

    sim.crash(node);
    sim.world().machine(node).disks.pop();
    sim.world().machine(node).disks.extend(mirror);
    sim.restart(node);
    sim.sleep(STEP_PAUSE).await;
    if has_mirror(sim, node) {
        confirm(sim, node, &format!("storage format disk1{option}")).await?;
        sim.exec(node, "storage join disk1").await?;
    }
    Ok(())
}

pub(super) fn has_mirror(sim: &Sim, node: usize) -> bool {
    sim.world().machine(node).settings.disks.len() > 1
}

/// Runs a command that erases a disk, and then the confirmation that it shows.
async fn confirm(sim: &Sim, node: usize, line: &str) -> Result<(), String> {
    let plan = sim.exec(node, line).await?;
    let rest = plan.split_once("run: ").map_or("", |(_, rest)| rest);
    let Some(confirmation) = rest.lines().next() else {
        return Err(format!("{line} shows no confirmation: {plan}"));
    };
    sim.exec(node, confirmation).await?;
    sim.sleep(STEP_PAUSE).await;
    Ok(())
}

/// Makes one attempt to admit a blank node, or to complete its admission. It succeeds once the node votes.
pub(super) async fn admit(sim: &Sim, node: usize) -> Result<(), String> {
    if assigned_id(sim, node).is_none() {
        let line = sim.exec(node, "cluster code").await?;
        sim.exec(sim.any_member(), line.trim()).await?;
    }
    let id = assigned_id(sim, node).ok_or("the admitted node has no number")?;
    let row = row_of(&sim.json(node, "raft nodes").await?, "members", id);
    if row["membership"] != "voter" {
        return Err(format!("node {id} does not vote: {row}"));
    }
    sim.add_member(node, id);
    Ok(())
}

fn assigned_id(sim: &Sim, node: usize) -> Option<u64> {
    let mut world = sim.world();
    let cluster: &Cluster = world.kernel(node).cx().get();
    cluster.node_id().map(u64::from)
}

/// The row of a node in a report's table, or null.
pub(super) fn row_of(report: &Value, table: &str, id: u64) -> Value {
    let mut all = rows(report, table).into_iter();
    all.find(|it| it["node"] == id).unwrap_or_default()
}
