//! `status` names each way to lose or stall data, and nothing that a client does.

use crate::api::lab::Lab;
use crate::assert_contains;
use crate::cluster::s3::{Key, signed_head_for};
use crate::security::ways::{create_user, http};
use rayos_base::disk::{Disk, SECTOR_BYTES};
use rayos_base::oneshot::{Receiver, channel};
use rayos_base::time::Duration;
use rayos_kernel::cluster::kv::Database;
use rayos_kernel::registry::Lookup;
use rayos_kernel::storage::Storage;
use rayos_redis::resp::encode_request;
use rayos_sim::segment::{Faults, Segment};
use rayos_sim::{DiskFaults, DiskMode, Settings, SimDisk};
use rayos_volumes::{
    VolumeChange, VolumeError, VolumeLimits, VolumeName, VolumeOperation, VolumeOwner,
};
use std::ops::Range;

/// The time within which `status` has to name a fault.
const SECONDS_MAX: u64 = 30;
/// The sectors of a disk of 64 MiB.
const FILES: Range<u64> = 2048..18_432;
const LOGS: Range<u64> = 18_432..34_816;
const STORE_LOG: Range<u64> = 26_624..30_720;
const POOL: Range<u64> = 34_816..129_024;
const WRITE: VolumeOperation = VolumeOperation::Write { is_synced: true };

type VolumeReply = Receiver<Result<Vec<u8>, VolumeError>>;

/// A name, what injects the fault, and what `status problems` then says on the first node.
struct Case(&'static str, fn(&mut Site), &'static str);

/// Nodes, of which the first has clients of the store, of a volume and, once it is started, of S3.
struct Site {
    lab: Lab,
    s3_key: Option<Key>,
    seconds: u64,
    /// A client stays connected until it has its reply.
    replies: Vec<Receiver<Vec<u8>>>,
}

impl Site {
    fn boot(command_lines: &[&str]) -> Self {
        let mut lab = Lab::boot_with(command_lines, |it| Settings {
            memory_bytes: 2 << 30,
            ..it
        });
        lab.run("storage create data --type block --size 1G");
        Self {
            lab,
            s3_key: None,
            seconds: 0,
            replies: Vec::new(),
        }
    }

    fn single() -> Self {
        Self::boot(&["store=open"])
    }

    /// A single node whose store has outgrown its log.
    fn large_store() -> Self {
        let mut site = Self::single();
        for key in 0..6 {
            site.send(&["SETRANGE", &format!("key{key}"), "262140", "text"]);
            site.lab.wait_ms(200);
        }
        site.cause_snapshot();
        site.lab.wait_ms(2000);
        site
    }

    fn cluster() -> Self {
        let key = "a-cluster-key-0123456789abcdef0123";
        let lines = [1, 2, 3].map(|node| format!("node={node} founders=3 cluster-key={key}"));
        Self::boot(&lines.each_ref().map(String::as_str))
    }

    fn start_s3(&mut self, command: &str) {
        self.lab.run(command);
        self.lab.run("diststore put notes/a text");
        let answer = self.lab.run("diststore keys create user");
        let secret = answer.split_whitespace().last().unwrap();
        self.s3_key = Some(Key("user", secret.into()));
    }

    fn send(&mut self, args: &[&str]) {
        let args = Vec::from_iter(args.iter().map(|it| it.as_bytes()));
        let (sender, receiver) = channel();
        let database: &mut Database = self.lab.world.kernel(0).cx().get_mut();
        // A store that has stopped refuses the request.
        let _ = database.execute(encode_request(&args), None, sender);
        self.replies.push(receiver);
        self.lab.world.wake(0);
    }

    /// Fills half of the log.
    fn cause_snapshot(&mut self) {
        for _ in 0..36 {
            self.send(&["SET", "churn", &"x".repeat(15_000)]);
        }
    }

    /// Sends a request on a new connection, and returns what has arrived after 100 ms.
    fn request(&mut self, port: u16, text: &str) -> String {
        let stream = self.lab.request(0, port, text);
        String::from_utf8(self.lab.receive(stream)).unwrap()
    }

    fn s3(&mut self, method: &str, path: &str, body: &str) -> String {
        let key = self.s3_key.as_ref().unwrap();
        let head = signed_head_for(method, path, "", key, &body.len().to_string());
        self.request(9000, &(head + body))
    }

    /// Lets the clients work for a second.
    fn work(&mut self) {
        self.seconds += 1;
        self.send(&["INCR", "counter"]);
        // The client reads what it has written. It skips its turn while the last request is running or the pool is gone.
        let _ = match self.seconds % 2 {
            1 => self.submit(0, VolumeOwner::Users, WRITE, self.seconds..self.seconds + 1),
            _ => self.submit(0, VolumeOwner::Users, VolumeOperation::Read, 0..32),
        };
        if self.s3_key.is_some() {
            self.s3("GET", "/notes/a", "");
            self.s3("PUT", "/notes/b", "text");
            self.lab.wait_ms(800);
        } else {
            self.lab.wait_ms(1000);
        }
    }

    fn problems(&mut self) -> String {
        self.lab.run("status problems")
    }

    /// Works until `status problems` contains `text`, and returns whether that happened in time.
    fn notices(&mut self, text: &str) -> bool {
        let end = self.lab.world.now() + Duration::from_secs(SECONDS_MAX - 1);
        while self.lab.world.now() < end {
            self.work();
            if self.problems().contains(text) {
                return true;
            }
        }
        false
    }

    fn is_ok(&mut self) -> bool {
        self.lab.run("status").contains("health     ok")
    }

    #[track_caller]
    fn assert_stays_ok(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.work();
            assert!(self.is_ok(), "{}", self.problems());
        }
    }

    fn disk(&mut self, node: usize) -> &mut SimDisk {
        &mut self.lab.world.machine(node).disks[0]
    }

    fn lan(&mut self) -> Segment {
        self.lab.world.machine(0).settings.segments[0].clone()
    }

    fn set_faults(&mut self, change: impl FnOnce(&mut DiskFaults)) {
        let mut faults = DiskFaults::default();
        change(&mut faults);
        self.disk(0).set_faults(faults);
    }

    fn slow_down(&mut self, node: usize, sectors: Range<u64>, seconds: u64) {
        self.disk(node).set_faults(DiskFaults {
            slow_sectors: vec![sectors],
            slower_by: Duration::from_secs(seconds),
            ..DiskFaults::default()
        });
    }

    fn set_lan_faults(&mut self, change: fn(&mut Faults)) {
        let mut faults = Faults::default();
        change(&mut faults);
        self.lan().set_faults(faults);
    }

    /// Damages the sectors that are in use.
    fn rot(&mut self, sectors: Range<u64>) {
        let disk = self.disk(0);
        for sector in sectors {
            let bytes = &disk.sectors_mut()[sector as usize * SECTOR_BYTES..][..SECTOR_BYTES];
            if bytes != [0; SECTOR_BYTES] {
                disk.tamper(sector, |bytes| bytes.fill(0x5a));
            }
        }
    }

    /// The first sectors of the pages of all block maps.
    fn map_sectors(&mut self) -> Vec<u64> {
        let bytes = self.disk(0).durable_contents();
        POOL.filter(|it| bytes[*it as usize * SECTOR_BYTES..].starts_with(b"RMAP"))
            .collect()
    }

    fn rot_while_off(&mut self, sectors: Range<u64>) {
        self.lab.world.crash(0);
        self.rot(sectors);
        self.lab.world.restart(0);
        self.lab.wait_ms(1000);
    }

    fn unplug_disk(&mut self) {
        let world = &mut self.lab.world;
        world.run_until(Duration::from_secs(1), |it| {
            it.machine(0).disks[0].view().in_flight == 0
        });
        world.machine(0).disks.clear();
    }

    fn volume_of(&mut self, node: usize, owner: VolumeOwner) -> Option<VolumeName> {
        let storage: &Storage = self.lab.world.kernel(node).cx().get();
        let mut found = None;
        storage
            .volumes
            .visit_volumes(owner, &mut |it| found = Some(it.name.clone()));
        found
    }

    /// Submits a request to the only volume of `owner`.
    fn submit(
        &mut self,
        node: usize,
        owner: VolumeOwner,
        operation: VolumeOperation,
        blocks: Range<u64>,
    ) -> Result<VolumeReply, VolumeError> {
        let name = self.volume_of(node, owner);
        let name = name.ok_or(VolumeError::NoVolume)?;
        self.lab.world.wake(node);
        let cx = self.lab.world.kernel(node).cx();
        cx.with(|storage: &mut Storage, cx| {
            let volumes = &mut storage.volumes;
            let volume = volumes.volume_named(owner, &name)?;
            volumes.submit_raw((volume, blocks), operation, b"data", &mut cx.machine)
        })
    }

    fn finish(&mut self, reply: VolumeReply) -> Result<Vec<u8>, VolumeError> {
        let world = &mut self.lab.world;
        world.run_until(Duration::from_secs(10), |_| reply.is_ready());
        reply.try_recv().unwrap().unwrap()
    }

    /// Changes the store's volume, which no command can.
    fn change_store_volume(&mut self, change: fn(VolumeName) -> VolumeChange) {
        let name = self.volume_of(0, VolumeOwner::Store).unwrap();
        let storage: &mut Storage = self.lab.world.kernel(0).cx().get_mut();
        let id = storage
            .volumes
            .submit_change(VolumeOwner::Store, change(name))
            .unwrap();
        self.lab.world.wake(0);
        self.lab.world.run_until(Duration::from_secs(1), |world| {
            let storage: &mut Storage = world.kernel(0).cx().get_mut();
            storage.volumes.poll_change(id).is_some()
        });
    }

    fn fill_pool(&mut self) {
        for first in (0..).step_by(32) {
            let reply = self
                .submit(0, VolumeOwner::Users, WRITE, first..first + 32)
                .unwrap();
            if let Err(error) = self.finish(reply) {
                assert_eq!(error, VolumeError::NoSpace);
                break;
            }
        }
    }

    fn fill_files(&mut self) {
        let bytes = vec![0; 7800 << 10];
        self.lab.world.put_file(0, "large", &bytes).unwrap();
    }

    /// Damages the start of the allocation table, and reads a file.
    fn read_damaged_file(&mut self) {
        self.lab.world.put_file(0, "large", &[0; 20_000]).unwrap();
        let boot_sector = &self.disk(0).sectors_mut()[FILES.start as usize * SECTOR_BYTES..];
        let reserved_sectors = u16::from_le_bytes([boot_sector[14], boot_sector[15]]);
        let table = FILES.start + u64::from(reserved_sectors);
        self.rot_while_off(table..table + 1);
        assert_contains(&self.lab.world.exec(0, "sum large").text, "damaged");
    }

    /// Destroys both superblocks of the store's log, which is in the second half of the partition.
    fn destroy_superblocks(&mut self) {
        let first = LOGS.start.midpoint(LOGS.end);
        self.rot_while_off(first..first + 16);
    }

    /// Turns a node's replicas into holes, which no checksum notices.
    fn wipe_replicas(&mut self, node: usize) {
        for first in (0..1024).step_by(32) {
            let blocks = first..first + 32;
            let reply = self.submit(
                node,
                VolumeOwner::Diststore,
                VolumeOperation::Discard,
                blocks,
            );
            self.finish(reply.unwrap()).unwrap();
        }
    }
}

fn assert_all_are_named(boot: fn() -> Site, cases: &[Case]) {
    let mut missed = String::new();
    for Case(name, inject, expected) in cases {
        let mut site = boot();
        site.assert_stays_ok(2);
        inject(&mut site);
        if !site.notices(expected) || site.is_ok() {
            missed += &format!("{name}: no {expected:?} in\n{}\n", site.problems());
        }
    }
    assert!(missed.is_empty(), "{missed}");
}

#[test]
fn status_names_a_disk_that_fails_or_stalls() {
    let errors = "a disk reports errors";
    let stall = "requests to disk0 stall";
    #[rustfmt::skip]
    let cases = [
        Case("failing", |it| it.disk(0).set_mode(DiskMode::Failing), errors),
        Case("flaky", |it| it.set_faults(|faults| faults.failing_per_mille = 600), errors),
        Case("dying", |it| it.set_faults(|faults| faults.dying_after = 10), errors),
        Case("bad sectors", |it| it.set_faults(|faults| faults.bad_sectors = POOL.step_by(8).collect()), errors),
        Case("silent", |it| it.disk(0).set_mode(DiskMode::Silent), stall),
        Case("without power", |it| it.disk(0).cut_power_after(0), stall),
        Case("slow pool", |it| it.slow_down(0, POOL, 10), stall),
        Case("slow logs", |it| it.slow_down(0, LOGS, 3), "requests to the store fail"),
        Case("unplugged", Site::unplug_disk, "the system disk is gone"),
        Case("full", Site::fill_pool, "the pool is almost full"),
        Case("full of files", Site::fill_files, "the exchange partition is almost full"),
    ];
    assert_all_are_named(Site::single, &cases);
}

#[test]
fn replicas_count_as_failed_only_while_their_block_map_cannot_be_read() {
    let site = &mut Site::boot(&["observe=off"]);
    site.start_s3("diststore start --replicas 1");
    // The commit writes the map, and the reboot drops it from the cache.
    site.lab.run("storage snapshot data first");
    site.lab.wait_ms(1000);
    let sectors = site.map_sectors();
    site.lab.world.power_cycle(0);
    site.set_faults(|faults| faults.bad_sectors = sectors);
    site.lab.wait_ms(5000);
    site.s3("PUT", "/notes/b", "text");
    for _ in 0..SECONDS_MAX {
        site.lab.wait_ms(1000);
        assert_contains(&site.lab.run("diststore nodes"), "read-only");
    }
    assert_contains(&site.problems(), "diststore-");
    let storage: &Storage = site.lab.world.kernel(0).cx().get();
    assert_eq!(storage.volumes.view().lost_pages, 0, "the pool is writable");

    site.set_faults(|_| {});
    site.lab.wait_ms(60_000);
    site.lab.run("diststore put notes/c text");
    assert_contains(&site.lab.run("diststore get notes/a"), "text");
}

#[test]
fn status_names_a_disk_that_corrupts_data() {
    let lost = "data of this volume is lost";
    #[rustfmt::skip]
    let cases = [
        Case("lost writes", |it| it.set_faults(|faults| faults.lost_one_in = 1), lost),
        Case("misdirected writes", |it| it.set_faults(|faults| faults.misdirected_one_in = 1), lost),
        Case("rotten writes", |it| it.set_faults(|faults| faults.rotten_write_one_in = 1), lost),
        Case("rotten pool", |it| it.rot(POOL), lost),
        Case("rotten logs", |it| it.rot_while_off(LOGS), "the log on disk0 has failed"),
        Case("rotten files", |it| it.rot_while_off(FILES), "files cannot be used"),
        Case("rotten allocation table", Site::read_damaged_file, "the file system is damaged"),
    ];
    assert_all_are_named(Site::single, &cases);
}

#[test]
fn a_log_without_superblocks_is_replaced_only_after_its_loss_is_accepted() {
    let site = &mut Site::single();
    site.lab.run("kv set greeting stored");
    // A reboot does not accept the loss.
    site.destroy_superblocks();
    site.lab.world.power_cycle(0);
    let loss = "all records are lost";
    assert!(site.notices(loss), "{}", site.problems());
    assert_contains(&site.lab.run("log error"), loss);
    let shown = site.lab.run("storage accept-loss raft");
    let (_, command) = shown.split_once("use the log again: ").unwrap();
    site.lab.run(command.trim());
    site.lab.wait_ms(3000);
    site.lab.run("kv set other new");
    site.lab.world.power_cycle(0);
    site.lab.wait_ms(3000);
    assert_contains(&site.lab.run("kv get other"), "new");
    assert!(!site.problems().contains(loss));
}

#[test]
fn status_names_a_snapshot_volume_that_is_throttled() {
    let throttle = |site: &mut Site| {
        site.change_store_volume(|volume| VolumeChange::Limit {
            volume,
            limits: VolumeLimits {
                requests_per_s: Some(1),
                bytes_per_s: None,
            },
        });
        site.cause_snapshot();
    };
    let cases = [Case(
        "throttled",
        throttle,
        "requests to the store's snapshots stall",
    )];
    assert_all_are_named(Site::large_store, &cases);
}

#[test]
fn status_names_a_network_that_loses_or_delays_frames() {
    let fail = "requests to the store fail";
    #[rustfmt::skip]
    let cases = [
        Case("link down", |it| it.lan().set_link(0, false), "no quorum"),
        Case("card unplugged", |it| it.lan().set_plugged(0, false), "no quorum"),
        Case("deaf", |it| (1..3).for_each(|node| it.lan().cut(node, 0)), "no quorum"),
        Case("mute", |it| (1..3).for_each(|node| it.lan().cut(0, node)), fail),
        Case("losses", |it| it.set_lan_faults(|faults| faults.loss_one_in = 1), fail),
        Case("corruption", |it| it.set_lan_faults(|faults| faults.corrupt_one_in = 1), fail),
        Case("delay", |it| it.set_lan_faults(|faults| faults.delay = Duration::from_secs(2)), fail),
    ];
    assert_all_are_named(Site::cluster, &cases);
}

#[test]
fn status_names_the_faults_of_other_nodes() {
    let slow_pools = |site: &mut Site| {
        site.start_s3("diststore start");
        site.assert_stays_ok(1);
        (1..3).for_each(|node| site.slow_down(node, POOL, 60));
    };
    let silent_disks = |site: &mut Site| {
        site.lab.run("shard split 0");
        site.lab.wait_ms(3000);
        (1..3).for_each(|node| site.disk(node).set_mode(DiskMode::Silent));
    };
    #[rustfmt::skip]
    let cases = [
        Case("dead", |it| it.lab.world.crash(2), "node 3 is down"),
        Case("paused", |it| it.lab.world.pause(2, Duration::from_secs(60)), "node 3 is down"),
        Case("two dead", |it| (1..3).for_each(|node| it.lab.world.crash(node)), "no quorum"),
        Case("silent disks below shards", silent_disks, "requests to the store fail"),
        Case("slow pools", slow_pools, "requests to distributed storage stall"),
    ];
    assert_all_are_named(Site::cluster, &cases);
}

#[test]
fn a_wiped_replica_is_repaired_and_the_loss_of_all_is_named() {
    let site = &mut Site::cluster();
    site.start_s3("diststore start");
    // A replica that has missed a write is compared anyway, which would repair it before anything notices.
    assert!((0..SECONDS_MAX).any(|_| {
        site.lab.wait_ms(1000);
        site.is_ok()
    }));
    site.lab
        .run("diststore put notes/a text; diststore put notes/unread text");
    site.wipe_replicas(0);
    // With fast peers, the repair of two objects would be over before `status` could name it. Nothing is written
    // meanwhile, because a replica that misses a write is degraded too.
    (1..3).for_each(|node| site.slow_down(node, POOL, 1));
    assert!((0..SECONDS_MAX).any(|_| {
        site.s3("GET", "/notes/a", "");
        site.lab.wait_ms(400);
        site.problems().contains("distributed storage is degraded")
    }));
    assert_contains(&site.lab.run("log warn"), "damaged chunks");

    (1..3).for_each(|node| site.disk(node).set_faults(DiskFaults::default()));
    assert!((0..SECONDS_MAX).any(|_| {
        site.lab.wait_ms(1000);
        !site.problems().contains("distributed storage")
    }));
    // The first node has repaired even the object that nobody has read.
    (1..3).for_each(|node| site.wipe_replicas(node));
    assert_contains(&site.s3("GET", "/notes/unread", ""), "200 OK");

    site.wipe_replicas(0);
    assert_contains(&site.s3("GET", "/notes/a", ""), "InternalError");
    assert!(site.notices("distributed storage is damaged"));
    site.lab.wait_ms(10_000);
    assert_contains(&site.lab.run("status"), "critical");
    let healthy = site.lab.run("diststore status | match healthy");
    assert!(!healthy.contains("768"), "{healthy}");
    assert_contains(&site.lab.run("log warn"), "damaged chunks");
}

#[test]
fn a_warning_is_logged_once_and_ends_after_its_fault() {
    let site = &mut Site::single();
    site.disk(0).set_mode(DiskMode::Silent);
    (0..15).for_each(|_| site.work());
    site.disk(0).set_mode(DiskMode::Healthy);
    assert_contains(&site.problems(), "requests to the store fail");
    (0..SECONDS_MAX + 2).for_each(|_| site.work());
    assert!(!site.problems().contains("requests to"));
    let log = site.lab.run("log warn");
    assert_eq!(log.matches("requests to disk0 stall").count(), 1, "{log}");
}

#[test]
fn clients_and_a_paused_host_raise_no_warning() {
    let site = &mut Site::single();
    site.lab.run("storage qos data --iops 1 --bandwidth none");
    site.start_s3("diststore start --replicas 1");
    for _ in 0..10 {
        site.send(&["LPUSH", "counter", "a"]);
        site.s3("GET", "/notes/none", "");
        site.assert_stays_ok(1);
    }
    // The disk stops with the machine, and answers a little later.
    for _ in 0..4 {
        site.disk(0).set_mode(DiskMode::Silent);
        site.send(&["INCR", "counter"]);
        site.lab.wait_ms(10);
        site.lab.world.pause(0, Duration::from_secs(8));
        site.lab.wait_ms(9500);
        site.disk(0).set_mode(DiskMode::Healthy);
        site.lab.wait_ms(100);
        assert!(!site.problems().contains("requests to"));
    }
}

#[test]
fn a_node_that_loads_its_data_says_so_in_every_protocol() {
    let site = &mut Site::large_store();
    site.start_s3("diststore start --replicas 1");
    let token = create_user(&mut site.lab, "al", "--role admin", 1);
    site.lab.wait_ms(1000);

    site.lab.world.power_cycle(0);
    let is_loading = site.lab.world.run_until(Duration::from_secs(5), |world| {
        let database: &Database = world.kernel(0).cx().get();
        database.check_running().is_ok()
    });
    assert!(is_loading);

    site.slow_down(0, POOL, 3);
    site.lab.wait_ms(500);

    // This request waits, because the load might be short.
    assert_contains(&site.lab.world.exec(0, "kv get key0").text, "LOADING");
    for request in ["GET key0\r\n", "SET a 1\r\n", "PING\r\n"] {
        let reply = site.request(6379, request);
        assert_eq!(reply, "-LOADING Redis is loading the dataset in memory\r\n");
    }
    assert_contains(&site.request(6379, "INFO persistence\r\n"), "loading:1");
    assert_contains(&site.s3("GET", "/notes/a", ""), "503");

    let request = http("POST /api/v1/kv/get/key0", &token, "Content-Length: 0\r\n");
    let response = site.request(80, &request);
    for part in ["HTTP/1.1 503 ", "\r\nRetry-After: 1\r\n", "LOADING"] {
        assert_contains(&response, part);
    }

    let answer = site.lab.world.exec(0, "diststore get notes/a");
    assert_contains(&answer.text, "LOADING");
    for command in ["status", "raft status"] {
        assert_contains(&site.lab.run(command), "loading its data: ");
    }

    site.slow_down(0, POOL, 0);
    site.lab.wait_ms(5000);
    assert_eq!(site.request(6379, "STRLEN key0\r\n"), ":262144\r\n");
    assert_contains(&site.request(6379, "INFO persistence\r\n"), "loading:0");
    assert_contains(&site.s3("GET", "/notes/a", ""), "200 OK");
    assert!(site.is_ok(), "{}", site.problems());
}

#[test]
fn a_node_that_replays_its_log_does_not_say_that_it_has_no_data() {
    let site = &mut Site::single();
    site.cause_snapshot();
    site.lab.wait_ms(1000);
    site.lab.world.power_cycle(0);
    let mut reason = String::new();
    site.lab.world.run_until(Duration::from_secs(5), |world| {
        let database: &Database = world.kernel(0).cx().get();
        let Err(failure) = database.check_running() else {
            return true;
        };
        reason = failure.text;
        false
    });
    assert_contains(&reason, "LOADING the store is loading its log");
}

#[test]
fn a_client_that_connects_during_the_replay_gets_loading_and_stays_connected() {
    let site = &mut Site::single();
    site.send(&["SET", "a", "1"]);
    site.lab.wait_ms(100);
    site.lab.world.power_cycle(0);
    site.slow_down(0, STORE_LOG, 1);
    site.lab.wait_ms(1500);
    let database: &Database = site.lab.world.kernel(0).cx().get();
    assert_contains(
        &database.check_running().unwrap_err().text,
        "loading its log",
    );
    let client = site
        .lab
        .request(0, 6379, "GET a\r\nSELECT 0\r\nWATCH a\r\nPING\r\n");
    let loading = "-LOADING Redis is loading the dataset in memory\r\n";
    let replies = String::from_utf8(site.lab.receive(client)).unwrap();
    assert_eq!(replies, format!("{loading}+OK\r\n{loading}{loading}"));
    site.slow_down(0, STORE_LOG, 0);
    site.lab.wait_ms(2000);
    site.lab.send(client, "GET a\r\n");
    site.lab.wait_ms(100);
    assert_eq!(site.lab.receive(client), b"$1\r\n1\r\n");
}
