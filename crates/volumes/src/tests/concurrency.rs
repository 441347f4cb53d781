//! Ordering and isolation of concurrent requests.

use super::super::*;
use super::audit::audit;
use super::limits::limit;
use super::{Rig, fill, name, tag_of};
use rayos_base::disk::DiskOperation;
use rayos_base::oneshot::{Receiver, channel};
use rayos_base::report::{Report, Value};
use rayos_base::tenant::Tenant;
use rayos_block::IoRequest;
use std::collections::BTreeMap;
use std::format;
use std::string::{String, ToString};
use std::vec::Vec;

#[test]
fn a_throttled_volume_does_not_delay_others() {
    let mut rig = Rig::with_db(1, 512, 600);
    assert_eq!(rig.create("other", 600), Ok(()));
    limit(&mut rig, Some(1), None);
    for _ in 0..20 {
        assert!(rig.start_read("db", 0).is_ok());
    }
    let began = rig.now;
    let own = rig.start_read("other", 0);
    let own = own.expect("there is room");
    while rig.wait().request.tag != own {}
    assert!(rig.now.since(began) < Duration::from_secs(1));
}

#[test]
fn detach_waits_for_the_last_request() {
    let mut rig = Rig::with_db(2, 512, 600);
    limit(&mut rig, Some(1), None);
    let tenant = Tenant::new(1).expect("one");
    let volume = name("db");
    assert_eq!(rig.change(VolumeChange::Attach { volume, tenant }), Ok(()));
    rig.caller = VolumeCaller::Tenant(tenant);
    for _ in 0..3 {
        assert!(rig.start_read("db", 0).is_ok());
    }
    let volume = name("db");
    assert_eq!(rig.change(VolumeChange::Detach { volume }), Ok(()));
    let answers = core::iter::from_fn(|| rig.volumes.next_completion());
    assert_eq!(answers.count(), 3);
}

#[test]
fn a_read_racing_with_writes_returns_a_written_value() {
    for seed in 0..30 {
        // The pool is small enough that freed blocks are soon reused.
        let mut rig = Rig::with_db(seed, 256, 200);
        let mut values: BTreeMap<u64, std::vec::Vec<u64>> = BTreeMap::new();
        let mut tag = 0;
        for _ in 0..600 {
            let block = rig.prng.below(190);
            let blocks = 1 + rig.prng.below(8);
            let is_write = rig.prng.one_in(2);
            let mut data = rig.buffer();
            for segment in 0..blocks as usize {
                if is_write {
                    tag += 1;
                    fill(serve::block_mut(&mut data, segment), tag);
                    values.entry(block + segment as u64).or_default().push(tag);
                }
            }

            let operation = if is_write {
                VolumeOperation::Write { is_synced: false }
            } else {
                VolumeOperation::Read
            };
            let submitted = rig.submit("db", operation, block, blocks, Some(data));
            assert!(submitted.is_ok() || submitted == Err(VolumeError::Busy));

            if rig.prng.one_in(2) {
                rig.run_event();
            }
            while let Some(done) = rig.volumes.next_completion() {
                check(&done, &values);
                rig.data.extend(done.request.data);
            }
        }

        rig.run_until_idle();
        while let Some(done) = rig.volumes.next_completion() {
            check(&done, &values);
        }
        audit(&rig, 0);
        let live = rig.live(0);
        assert_eq!(live.state, VolumeState::Available);
    }
}

fn check(done: &VolumeCompletion, values: &BTreeMap<u64, std::vec::Vec<u64>>) {
    let is_full = matches!(done.result, Err(VolumeError::NoSpace));
    assert!(done.result.is_ok() || is_full, "{:?}", done.result);
    let data = done.request.data.as_ref().expect("it comes back");
    if done.request.operation != VolumeOperation::Read {
        return;
    }
    for segment in 0..done.request.blocks {
        let found = tag_of(serve::block_of(data, segment as usize));
        let known = values.get(&(done.request.block + segment));
        assert!(found == 0 || known.is_some_and(|known| known.contains(&found)));
    }
}

/// Like `Rig::run_event`, but reads stay pending.
fn run_event_except_reads(rig: &mut Rig) {
    let waiting = &rig.disks.waiting;
    let is_change = |request: &IoRequest| request.operation != DiskOperation::Read;
    if let Some(at) = waiting.iter().position(is_change) {
        let done = rig.disks.execute(at).expect("it waits");
        rig.volumes.on_done(done);
    } else if rig.journal.durable < rig.journal.next {
        rig.journal.durable += 1;
    } else if let Some(at) = rig.volumes.next_deadline() {
        rig.now = rig.now.max(at);
    }
    rig.step();
}

#[test]
fn reusing_a_block_during_a_read_is_not_damage() {
    let mut rig = Rig::with_db(3, 256, 1000);
    rig.fill_pool();
    let discard = VolumeOperation::Discard;
    assert_eq!(rig.execute("db", discard, 0, 8), Ok(()));
    assert_eq!(rig.flush("db"), Ok(()));
    rig.run_until_idle();

    let read = rig.start_read("db", 20);
    let read = read.expect("there is room");
    rig.step();

    for round in 0..60 {
        let mut data = rig.buffer();
        fill(serve::block_mut(&mut data, 0), 1000 + round);
        let write = VolumeOperation::Write { is_synced: false };
        let submitted = rig.submit("db", write, 20 + round % 8, 1, Some(data));
        assert!(submitted.is_ok());

        let done = loop {
            if let Some(done) = rig.volumes.next_completion() {
                break done;
            }
            run_event_except_reads(&mut rig);
        };
        assert_eq!(
            (done.result, Some(done.request.tag)),
            (Ok(()), submitted.ok())
        );
        rig.data.extend(done.request.data);
    }

    let done = rig.wait();
    assert_eq!((done.request.tag, done.result), (read, Ok(())));
    let data = done.request.data.expect("it comes back");
    assert_eq!(tag_of(serve::block_of(&data, 0)), 1056);
}

#[test]
fn flush_makes_all_writes_durable_immediately() {
    let mut rig = Rig::new(3, 512, 1);
    rig.create("db", 64).expect("there is room");
    rig.run_until_idle();
    assert!(rig.volumes.is_durable());
    assert_eq!(rig.write("db", 0, &[7], false), Ok(()));
    assert!(!rig.volumes.is_durable());
    let written_at = rig.now;
    rig.volumes.request_commit();
    rig.step();
    while !rig.volumes.is_durable() {
        assert!(rig.run_event(), "nothing happens and it is not safe");
    }
    // The commit did not wait for its timer.
    assert_eq!(rig.now, written_at);
}

type PendingCommand = Receiver<commands::CompletedVolumeCommand>;

struct Consoles {
    rig: Rig,
}

impl Consoles {
    fn new(kind: VolumeKind) -> Self {
        let mut rig = Rig::new(1, 512, 1);
        assert_eq!(rig.create_as("db", kind, 256), Ok(()));
        Self { rig }
    }

    fn start(&mut self, command: VolumeCommand) -> PendingCommand {
        let (reply, answer) = channel();
        assert_eq!(
            self.rig
                .volumes
                .start_command(self.rig.owner, reply, Box::new(command)),
            Ok(())
        );
        answer
    }

    /// The text of a response, if it has arrived.
    fn poll(&mut self, pending: &PendingCommand) -> Option<String> {
        let served = pending.try_recv()?.expect("it was not cancelled");
        let mut report = Report::new();
        self.rig.volumes.report_command(&served, &mut report);
        if let Some(error) = report.error() {
            return Some(error.to_string());
        }
        let mut cells: Vec<String> = Vec::new();
        for block in report.blocks() {
            for row in 0..block.row_count() {
                for column in 0..block.columns().len().max(1) {
                    cells.push(match block.value(row, column) {
                        Value::Text(text) => text.to_string(),
                        _ => String::new(),
                    });
                }
            }
        }
        Some(cells.join(" "))
    }

    fn answer(&mut self, pending: PendingCommand) -> String {
        self.rig.run_until(|_| pending.is_ready().then_some(()));
        self.poll(&pending).expect("it has arrived")
    }

    fn write(&mut self, offset: u64, text: &str) -> PendingCommand {
        self.start(VolumeCommand::Write {
            volume: name("db"),
            offset,
            text: text.into(),
        })
    }

    fn put(&mut self, key: &str) -> PendingCommand {
        self.object(key, KeyOperation::put(5), b"value")
    }

    fn object(&mut self, key: &str, operation: KeyOperation, bytes: &[u8]) -> PendingCommand {
        self.start(VolumeCommand::Object {
            volume: name("db"),
            key: VolumeKey::truncated(key),
            operation,
            bytes: bytes.into(),
        })
    }
}

#[test]
fn concurrent_writes_to_one_block_both_take_effect() {
    let mut consoles = Consoles::new(VolumeKind::Block);
    let first = consoles.write(0, "first");
    let second = consoles.write(5, "second");
    let first = consoles.answer(first);
    let second = consoles.answer(second);
    assert!(first.contains("wrote") && second.contains("wrote"));
    let id = consoles.start(VolumeCommand::Read {
        volume: name("db"),
        offset: 0,
        bytes: 11,
    });
    let shown = consoles.answer(id);
    assert!(shown.contains("firstsecond"), "{shown}");
}

#[test]
fn a_listing_is_unaffected_by_later_commands() {
    let mut consoles = Consoles::new(VolumeKind::Object);
    let id = consoles.put("alpha");
    consoles.answer(id);
    let listed = consoles.object("", KeyOperation::List, &[]);
    let other = consoles.put("beta");
    consoles.answer(other);
    let shown = consoles.answer(listed);
    assert!(
        shown.contains("alpha") && !shown.contains("beta"),
        "{shown}"
    );
}

#[test]
fn a_scrub_command_reports_its_result() {
    let mut consoles = Consoles::new(VolumeKind::Block);
    let id = consoles.write(0, "x");
    consoles.answer(id);
    let first = consoles.start(VolumeCommand::Scrub);
    let second = consoles.start(VolumeCommand::Scrub);
    // The scrub continues when a caller goes away.
    drop(first);
    let shown = consoles.answer(second);
    assert!(shown.contains("state ended"), "{shown}");
    assert!(consoles.rig.volumes.view().scrubbed.is_some());
}

#[test]
fn concurrent_puts_are_served_fairly() {
    let mut consoles = Consoles::new(VolumeKind::Object);
    let mut waiting = [0, 1, 2, 3].map(|client| (consoles.put(&format!("{client}")), 0));
    for _ in 0..100_000 {
        for (client, (id, answered)) in waiting.iter_mut().enumerate() {
            if consoles.poll(id).is_some() {
                *answered += 1;
                *id = consoles.put(&format!("{client}"));
            }
        }
        if waiting.iter().any(|(_, answered)| *answered == 20) {
            break;
        }
        consoles.rig.step();
        consoles.rig.run_event();
    }
    let answers = waiting.map(|(_, answered)| answered);
    assert!(answers.iter().all(|count| *count >= 19), "{answers:?}");
}
