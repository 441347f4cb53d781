//! Tests that each in-sync disk of a mirror holds every acknowledged write.

use crate::age::leap;
use rayos_base::prng::Prng;
use rayos_base::seeds::seeds;
use rayos_base::time::Duration;
use rayos_sim::{DiskFaults, DiskSettings, Settings, SimDisk, World};
use std::collections::BTreeMap;
use std::ops::Range;

const MEBIBYTES: u64 = 24;
/// The sector at which the pool begins on the disks of these tests.
const POOL_FIRST: usize = 18_432;
const KEYS: u64 = 6;
/// A disk of this size has larger logs, at other sectors.
const LARGER_MEBIBYTES: u64 = 48;
/// The store's log on a disk of `MEBIBYTES`.
const STORE_LOG: Range<u64> = 14_336..16_384;
const VOLUMES_LOG: Range<u64> = 10_240..11_264;

struct Rig(World);

impl Rig {
    /// Creates a machine with a pool mirrored across two disks.
    fn new(seed: u64) -> Self {
        let mut rig = Self::before_join(seed, MEBIBYTES);
        rig.join();
        rig
    }

    fn before_join(seed: u64, mirror_mebibytes: u64) -> Self {
        let mut rig = Self(World::single(Settings {
            disks: vec![
                DiskSettings::ssd(MEBIBYTES),
                DiskSettings::ssd(mirror_mebibytes),
            ],
            seed,
            ..Settings::default()
        }));
        rig.quiesce();
        rig.format("disk0");
        rig.ask_ok("storage create bag --type object --size 4M");
        rig.ask_ok("storage keys put bag first \"of one disk\"");
        rig.ask_ok("kv set counter 0");
        rig.format("disk1");
        rig
    }

    fn join(&mut self) {
        self.ask_ok("storage join disk1");
        self.until("ready");
    }

    /// Increments a counter in the store, and returns its new value.
    fn increment(&mut self) -> u64 {
        let shown = self.ask_ok("kv get counter");
        let count = shown.trim().parse::<u64>().expect("a number") + 1;
        self.ask_ok(&format!("kv set counter {count}"));
        count
    }

    /// Damages both copies of the last but one batch of a log on the first disk, reboots, and accepts the loss.
    fn lose_batch(&mut self, log: &str, sectors: Range<u64>) {
        self.quiesce();
        self.boot_with(|mut disks| {
            let bytes = disks[0].durable_contents();
            let is_batch = |sector: &u64| bytes[*sector as usize * 512..].starts_with(b"rayosbat");
            let batches: Vec<u64> = sectors.filter(is_batch).collect();
            for end in [batches.len() / 2, batches.len()] {
                disks[0].tamper(batches[end - 2], |it| it[20] ^= 1);
            }
            disks
        });
        let shown = self.ask_ok(&format!("storage accept-loss {log}"));
        let (_, command) = shown.split_once("use the log again: ").expect("a command");
        self.ask_ok(command.trim());
        self.0.run_for(Duration::from_secs(5));
    }

    fn boot_alone(&mut self, disk: usize) {
        self.boot_with(|mut disks| vec![disks.remove(disk)]);
        self.ask_ok("storage degraded");
        self.quiesce();
    }

    fn format(&mut self, disk: &str) {
        self.0.format_disk(0, disk);
        self.quiesce();
    }

    fn quiesce(&mut self) {
        self.0.run_for(Duration::from_secs(1));
        self.0.serial(0).take_output();
    }

    fn ask_ok(&mut self, line: &str) -> String {
        self.0.exec_ok(0, line)
    }

    fn pool_state(&mut self) -> String {
        let status = self.ask_ok("storage status");
        let pool = status.split("pool:\n").nth(1).unwrap_or_default();
        let state = pool.lines().find_map(|line| line.strip_prefix("state "));
        state.unwrap_or("absent").trim().to_string()
    }

    fn until(&mut self, state: &str) {
        let mut last = String::new();
        for _ in 0..60 {
            last = self.pool_state();
            if last == state {
                return;
            }
            self.quiesce();
        }
        let status = self.ask_ok("storage status");
        panic!("the pool is {last}, not {state}: {status}");
    }

    /// Cuts the power and boots with the disks that `disks` returns.
    fn boot_with(&mut self, disks: impl FnOnce(Vec<SimDisk>) -> Vec<SimDisk>) {
        self.0.crash(0);
        let own = &mut self.0.machine(0).disks;
        let all = std::mem::take(own);
        *own = disks(all);
        self.0.run_for(Duration::from_secs(1));
        self.0.restart(0);
        self.quiesce();
    }

    fn get(&mut self, key: &str) -> Option<String> {
        let answer = self.0.exec(0, &format!("storage keys get bag {key}"));
        answer.has_succeeded.then_some(answer.text)
    }

    /// Checks that every key has either its acknowledged value or the value that the interrupted put was writing.
    fn check(&mut self, expected: &BTreeMap<String, String>, running: Option<&(String, String)>) {
        for (key, value) in expected {
            let found = self.get(key).unwrap_or_else(|| panic!("{key} is lost"));
            let maybe = running.filter(|(other, _)| other == key);
            let fits = found.contains(value.as_str())
                || maybe.is_some_and(|(_, value)| found.contains(value.as_str()));
            assert!(fits, "{key} is {found}, not {value} or {maybe:?}");
        }
    }
}

fn random_entry(prng: &mut Prng) -> (String, String) {
    let key = format!("k{}", prng.below(KEYS));
    let value = format!("value-{}", prng.next_u64());
    (key, value)
}

/// Puts random values, and waits until each is acknowledged.
fn put_acknowledged(
    rig: &mut Rig,
    prng: &mut Prng,
    expected: &mut BTreeMap<String, String>,
    puts: u64,
) {
    for _ in 0..puts {
        let (key, value) = random_entry(prng);
        rig.ask_ok(&format!("storage keys put bag {key} {value}"));
        expected.insert(key, value);
    }
}

/// Puts random values; returns the last put if it was not acknowledged in time.
fn put_random(
    rig: &mut Rig,
    prng: &mut Prng,
    expected: &mut BTreeMap<String, String>,
    puts: u64,
) -> Option<(String, String)> {
    put_acknowledged(rig, prng, expected, puts - 1);
    let (key, value) = random_entry(prng);
    let line = format!("storage keys put bag {key} {value}");
    let within = Duration::from_micros(prng.below(3000));
    match rig.0.try_exec(0, &line, within) {
        Some(answer) if answer.has_succeeded => {
            expected.insert(key, value);
            None
        }
        _ => Some((key, value)),
    }
}

#[test]
fn each_disk_alone_holds_what_was_acknowledged_while_both_were_whole_for_any_seed() {
    for seed in seeds(1..13) {
        let mut rig = Rig::new(seed);
        let mut prng = Prng::new(seed);
        let mut expected = BTreeMap::from([("first".to_string(), "of one disk".to_string())]);
        let puts = 2 + prng.below(12);
        let running = put_random(&mut rig, &mut prng, &mut expected, puts);

        let alone = (seed % 2) as usize;
        let mut other = None;
        rig.boot_with(|mut disks| {
            other = Some(disks.remove(1 - alone));
            disks
        });

        // The pool must not start by itself: the missing disk was in sync when last seen, so it may hold newer data.
        rig.until("waiting");
        assert!(!rig.0.exec(0, "storage keys get bag first").has_succeeded);
        rig.ask_ok("storage degraded");
        rig.until("degraded");
        rig.check(&expected, running.as_ref());
        if let Some((key, value)) = running {
            let found = rig.get(&key).unwrap_or_default();
            if found.contains(&value) {
                expected.insert(key, value);
            }
        }

        let more = put_random(&mut rig, &mut prng, &mut expected, 4);
        // This disk is now known to be the newest, so the pool starts by itself.
        rig.boot_with(|disks| disks);
        rig.until("degraded");
        rig.check(&expected, more.as_ref());
        if let Some((key, value)) = more
            && rig.get(&key).unwrap_or_default().contains(&value)
        {
            expected.insert(key, value);
        }

        // Reattach the other disk. It must be resynchronised whichever disk is listed first.
        rig.boot_with(|mut disks| {
            disks.extend(other.take());
            if seed % 3 == 0 {
                disks.reverse();
            }
            disks
        });
        rig.until("ready");
        rig.check(&expected, None);

        // The resynchronised disk now holds everything too.
        let keeps = if seed % 3 == 0 { 0 } else { 1 };
        rig.boot_with(|mut disks| vec![disks.remove(keeps)]);
        rig.until("waiting");
        rig.ask_ok("storage degraded");
        rig.until("degraded");
        rig.check(&expected, None);
    }
}

#[test]
fn diverged_disks_are_never_mixed() {
    let mut rig = Rig::new(5);
    let mut others = Vec::new();
    rig.boot_with(|mut disks| {
        others.extend(disks.pop());
        disks
    });
    rig.ask_ok("storage degraded");
    rig.until("degraded");
    rig.ask_ok("storage keys put bag first \"of disk0\"");
    rig.boot_with(|mut disks| {
        others.append(&mut disks);
        vec![others.remove(0)]
    });
    rig.until("waiting");
    rig.ask_ok("storage degraded");
    rig.until("degraded");
    rig.ask_ok("storage keys put bag first \"of disk1\"");
    rig.boot_with(|mut disks| {
        disks.append(&mut others);
        disks
    });
    rig.until("waiting");
    let status = rig.ask_ok("storage status");
    assert!(status.contains("have diverged"), "{status}");
    assert!(!rig.0.exec(0, "storage degraded").has_succeeded);
}

#[test]
fn a_replugged_disk_is_resynchronised() {
    let mut rig = Rig::new(8);
    let disk = rig.0.machine(0).disks.pop().expect("there are two");
    rig.0.wake(0);
    rig.ask_ok("storage keys put bag while-away \"written to one\"");
    rig.until("degraded");
    assert!(rig.ask_ok("storage volumes").contains("degraded"));
    rig.0.machine(0).disks.push(disk);
    rig.0.wake(0);
    rig.until("ready");
    assert!(rig.ask_ok("storage volumes").contains("available"));
    rig.boot_with(|mut disks| vec![disks.remove(1)]);
    rig.ask_ok("storage degraded");
    rig.until("degraded");
    let found = rig.get("while-away").expect("it was filled");
    assert!(found.contains("written to one"), "{found}");
}

#[test]
fn a_disk_that_dies_costs_nothing_that_was_acknowledged_for_any_seed() {
    for seed in seeds(1..9) {
        let mut rig = Rig::new(seed + 40);
        let mut prng = Prng::new(seed);
        let mut expected = BTreeMap::new();
        put_acknowledged(&mut rig, &mut prng, &mut expected, 4);

        let dies = (seed % 2) as usize;
        let faults = DiskFaults {
            dying_after: 20 + prng.below(60),
            ..DiskFaults::default()
        };
        rig.0.machine(0).disks[dies].set_faults(faults);
        for _ in 0..12 {
            let (key, value) = random_entry(&mut prng);
            let line = format!("storage keys put bag {key} {value}");
            if rig.0.exec(0, &line).has_succeeded {
                expected.insert(key, value);
            } else {
                expected.remove(&key);
            }
        }

        rig.boot_with(|mut disks| {
            disks[dies].set_faults(DiskFaults::default());
            vec![disks.remove(1 - dies)]
        });
        if rig.pool_state() == "waiting" {
            rig.ask_ok("storage degraded");
        }
        rig.until("degraded");
        rig.check(&expected, None);
    }
}

#[test]
fn corruption_on_one_disk_is_masked_and_repaired_by_a_scrub() {
    let mut rig = Rig::new(3);
    for key in 0..8 {
        rig.ask_ok(&format!("storage keys put bag k{key} value-{key}"));
    }
    rig.quiesce();

    for rotten in [0, 1] {
        rig.until("ready");
        // Corrupt every used sector of the pool, except its header.
        let sectors = rig.0.machine(0).disks[rotten].sectors_mut().len() / 512;
        for sector in POOL_FIRST + 8..sectors - 2048 {
            let is_used = |bytes: &[u8]| bytes.iter().any(|byte| *byte != 0);
            let machine = rig.0.machine(0);
            let at = sector * 512;
            if is_used(&machine.disks[rotten].sectors_mut()[at..at + 512]) {
                machine.disks[rotten].tamper(sector as u64, |bytes| bytes[9] ^= 1);
            }
        }

        rig.boot_with(|disks| disks);
        rig.until("ready");
        for key in 0..8 {
            let found = rig.get(&format!("k{key}")).expect("the other disk has it");
            assert!(found.contains(&format!("value-{key}")), "{found}");
        }

        rig.ask_ok("storage scrub");
        rig.0.run_for(Duration::from_secs(20));
        let status = rig.ask_ok("storage status");
        assert!(status.contains("ended"), "{status}");
        rig.until("ready");
    }

    // The second disk was corrupted last, and is now intact on its own.
    rig.boot_with(|mut disks| vec![disks.remove(1)]);
    rig.ask_ok("storage degraded");
    rig.until("degraded");
    for key in 0..8 {
        assert!(rig.get(&format!("k{key}")).is_some(), "{key}");
    }
}

#[test]
fn a_disk_that_has_failed_writes_is_resynced_without_a_command() {
    let mut rig = Rig::new(1);
    rig.0.machine(0).disks[1].set_faults(DiskFaults {
        bad_sectors: STORE_LOG.collect(),
        ..DiskFaults::default()
    });
    assert_eq!(rig.increment(), 1);
    // The first attempt fails.
    rig.0.run_for(Duration::from_secs(15));
    assert_eq!(rig.pool_state(), "degraded");
    rig.0.machine(0).disks[1].set_faults(DiskFaults::default());
    rig.until("ready");
    rig.quiesce();
    rig.boot_alone(1);
    assert_eq!(rig.increment(), 2);
}

#[test]
fn reboots_do_not_put_off_the_periodic_scrub() {
    let mut rig = Rig::new(1);
    for is_due in [false, false, true, false] {
        rig.boot_with(|disks| disks);
        rig.until("ready");
        leap(&mut rig.0, Duration::from_secs(20 * 24 * 3600));
        rig.0.run_for(Duration::from_secs(5));
        let status = rig.ask_ok("storage status");
        let has_scrubbed = status
            .lines()
            .any(|it| it.trim_start().starts_with("check "));
        assert_eq!(has_scrubbed, is_due, "{status}");
    }
}

#[test]
fn the_pool_grows_with_its_disks_and_keeps_its_data() {
    let mut rig = Rig::new(4);
    rig.boot_with(|disks| {
        let enlarge = |(index, disk): (usize, &SimDisk)| {
            let mut larger = SimDisk::new(index, DiskSettings::ssd(2 * MEBIBYTES), 1);
            for (sector, bytes) in (0..).zip(disk.durable_contents().chunks(512)) {
                larger.tamper(sector, |it| it.copy_from_slice(bytes));
            }
            larger
        };
        disks.iter().enumerate().map(enlarge).collect()
    });
    for rebuilds in [1, 0] {
        rig.until("ready");
        let status = rig.ask_ok("storage status");
        let words = status.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(words.contains("size 37.9 MiB"), "{status}");
        assert!(words.contains(&format!("rebuilds {rebuilds}")), "{status}");
        assert!(rig.get("first").is_some());
        rig.boot_with(|disks| disks);
    }
}

#[test]
fn the_store_and_the_configuration_outlive_either_disk_for_any_seed() {
    for seed in seeds(0..8) {
        let mut rig = Rig::before_join(seed, LARGER_MEBIBYTES);
        rig.ask_ok("network create before");
        rig.join();
        let dies = (seed % 2) as usize;
        rig.0.machine(0).disks[dies].set_faults(DiskFaults {
            dying_after: 1 + seed % 8 * 10,
            ..DiskFaults::default()
        });
        for count in 1..40 {
            assert_eq!(rig.increment(), count);
        }
        rig.ask_ok("network create after");
        let status = rig.0.exec(0, "status problems").text;
        assert!(status.contains("missing or out of date"), "{status}");
        rig.boot_with(|mut disks| vec![disks.remove(1 - dies)]);
        assert_eq!(rig.increment(), 40);
        let networks = rig.ask_ok("network list");
        assert!(networks.contains("before") && networks.contains("after"));
    }
}

#[test]
fn a_write_that_a_disk_missed_is_acknowledged_only_once_that_is_recorded() {
    let mut rig = Rig::new(1);
    let disks = &mut rig.0.machine(0).disks;
    // The pool is slow to record it.
    let slow_pool = DiskFaults {
        slow_sectors: vec![VOLUMES_LOG],
        slower_by: Duration::from_millis(200),
        ..DiskFaults::default()
    };
    disks[1].set_faults(slow_pool.clone());
    disks[0].set_faults(DiskFaults {
        bad_sectors: STORE_LOG.collect(),
        ..slow_pool
    });
    assert_eq!(rig.increment(), 1);
    rig.boot_with(|mut disks| {
        for disk in &mut disks {
            disk.set_faults(DiskFaults::default());
        }
        disks
    });
    assert_eq!(rig.increment(), 2);
    rig.until("ready");
    rig.boot_alone(0);
    assert_eq!(rig.increment(), 3);
}

#[test]
fn a_power_cut_during_or_after_a_resync_leaves_equal_logs_for_any_seed() {
    for seed in seeds(0..24) {
        let mut rig = Rig::before_join(seed, LARGER_MEBIBYTES);
        let mut prng = Prng::new(seed);
        rig.ask_ok("storage join disk1");
        let acknowledged = 1 + prng.below(60);
        for count in 1..=acknowledged {
            assert_eq!(rig.increment(), count);
        }
        rig.0.try_exec(
            0,
            &format!("kv set counter {}", acknowledged + 1),
            Duration::from_micros(prng.below(3000)),
        );
        rig.boot_with(|mut disks| {
            disks.rotate_left((seed % 2) as usize);
            disks
        });
        rig.until("ready");
        let count = rig.increment();
        assert!((1..=2).contains(&(count - acknowledged)), "seed {seed}");
        rig.boot_alone(1 - (seed % 2) as usize);
        assert_eq!(rig.increment(), count + 1, "seed {seed}");
        let logs = rig.ask_ok("storage logs");
        assert!(!logs.contains("damaged"), "seed {seed}: {logs}");
    }
}

#[test]
fn a_disk_with_a_bad_sector_in_a_log_can_still_be_mirrored() {
    let mut rig = Rig::before_join(1, MEBIBYTES);
    assert_eq!(rig.increment(), 1);
    rig.0.machine(0).disks[0].set_faults(DiskFaults {
        bad_sectors: vec![STORE_LOG.start + 16],
        ..DiskFaults::default()
    });
    rig.join();
    // Formatting takes the first disk away while the store runs.
    rig.format("disk0");
    assert_eq!(rig.increment(), 2);
    rig.boot_with(|disks| disks);
    assert_eq!(rig.increment(), 3);
}

#[test]
fn a_disk_without_a_readable_journal_supplies_the_store_only_with_consent() {
    let mut rig = Rig::new(1);
    rig.boot_with(|mut disks| {
        disks.pop();
        for sector in VOLUMES_LOG {
            disks[0].tamper(sector, |it| it.fill(0x5a));
        }
        disks
    });
    rig.until("waiting");
    assert!(!rig.0.exec(0, "kv get counter").has_succeeded);
    rig.ask_ok("storage degraded");
    rig.quiesce();
    assert_eq!(rig.increment(), 1);
}

#[test]
fn a_read_error_at_boot_does_not_promote_a_spare_disk() {
    let mut rig = Rig::before_join(1, MEBIBYTES);
    rig.boot_with(|mut disks| {
        disks[0].set_faults(DiskFaults {
            bad_sectors: VOLUMES_LOG.collect(),
            ..DiskFaults::default()
        });
        disks
    });
    rig.0.machine(0).disks[0].set_faults(DiskFaults::default());
    rig.until("ready");
    rig.quiesce();
    assert_eq!(rig.increment(), 1);
}

#[test]
fn accepting_a_loss_keeps_the_records_that_the_mirror_has() {
    let mut rig = Rig::new(1);
    (1..5).for_each(|count| assert_eq!(rig.increment(), count));
    rig.lose_batch("raft", STORE_LOG);
    assert_eq!(rig.increment(), 5);
}

#[test]
fn a_disk_stays_stale_when_the_record_of_that_is_lost_and_the_power_fails() {
    let mut rig = Rig::new(1);
    let mirror = rig.0.machine(0).disks.pop().expect("there are two");
    rig.0.wake(0);
    rig.quiesce();
    assert_eq!(rig.increment(), 1);
    rig.ask_ok("storage keys put bag first again");
    rig.lose_batch("volumes", VOLUMES_LOG);
    rig.until("waiting");
    rig.boot_with(|mut disks| {
        disks.push(mirror);
        disks
    });
    rig.until("ready");
    assert_eq!(rig.increment(), 2);
    rig.boot_alone(1);
    assert_eq!(rig.increment(), 3);
}
