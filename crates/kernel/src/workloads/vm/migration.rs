//! `vm migrate`: sends a running machine to another node.
//!
//! Disk and memory are copied while it runs, then what it has changed meanwhile, until that is little. It stops only for
//! the last round.
//!
//! Invariant: the other node runs it only after this one has given it up for good.

use super::claim::{Claim, LONG, RARELY, change_volumes, next_tick, retry, transfer, with_guests};
use super::commands::name_in;
use super::processor::SLICE;
use super::records::{EMPTY_PAGE, Outline, PAGES_A_TICK, Record, Records};
use super::volumes::{CHUNK_BLOCKS, Transfer};
use super::{Guests, scheduled};
use crate::cluster::Cluster;
use crate::subsystem::{Around, Call, Cx, Then};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use rayos_base::failure::Failure;
use rayos_base::network_port::Offload;
use rayos_base::oneshot::{Answer, question};
use rayos_base::report::Report;
use rayos_base::time::{Duration, Instant};
use rayos_peer::bulk::{Bulk, BulkId, BulkService};
use rayos_platform::memory::guest::PAGE_BYTES;
use rayos_volumes::{Change, Name, VolumeId, VolumeOperation};

const ROUNDS_MAX: u64 = 20;
/// After a round that takes no longer, the machine stops.
const SHORT_ROUND: Duration = Duration::from_millis(25);
/// Pages that are kept as they were sent, so that only their changes are sent again.
const COPIES_MAX: usize = 4096;

pub fn bulk(around: &mut Around) -> Result<&mut Bulk, &'static str> {
    around
        .get_mut::<Cluster>()
        .bulk()
        .ok_or("this node is in no cluster; boot it with node= and cluster-key=")
}

pub struct Moved {
    took: Duration,
    last_round_bytes: usize,
    pub sent_bytes: usize,
    pub downtime: Duration,
}

pub struct Departure {
    claim: Claim,
    stream: BulkId,
    /// The stream is closed when this is dropped.
    _open: Answer<()>,
    disk: Option<(VolumeId, u64)>,
    unsent: Records,
    answers: Records,
    copies: BTreeMap<u32, Box<[u8; PAGE_BYTES]>>,
    copies_max: usize,
    rounds: u64,
    /// When copying went on last, if it takes the only core away from a running machine.
    works_since: Option<Instant>,
    sent_bytes: usize,
}

pub fn migrate(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let node = call.number(1).unwrap_or_default() as u8;
    around.get::<Guests>().check_unscheduled(name_in(call))?;
    let mut departure = Departure::new(around, name_in(call), node)?;
    Ok(Then::wait(LONG, async move |mut cx| {
        let moved = departure.run(&mut cx).await?;
        cx.show(|report| {
            report
                .fields("migration")
                .value("node", node)
                .value("took_ns", moved.took)
                .value("rounds", departure.rounds)
                .value("sent_bytes", moved.sent_bytes)
                .value("last_round_bytes", moved.last_round_bytes)
                .value("downtime_ns", moved.downtime);
        });
        Ok(())
    }))
}

/// The machine keeps its zone, and takes the rules of its parents as its own.
fn outline(guests: &Guests, claim: &Claim, disk_blocks: u64) -> Outline {
    let (name, mut words) = (&claim.settings.name, claim.settings.words.clone());
    words.retain(|word| !word.starts_with("parent="));
    words.extend(guests.zone_of(name).map(|zone| format!("zone={zone}")));
    words.extend(claim.settings.is_scheduled.then(|| scheduled::MARK.into()));
    let rules = guests
        .rules_of(name)
        .filter(|(of, ..)| guests.get(of).is_ok());
    Outline {
        name: name.to_string(),
        words,
        rules: rules.map(|(.., rule)| rule.to_string()).collect(),
        disk_blocks,
        digest: claim.digest,
    }
}

fn now(cx: &mut Cx) -> Instant {
    cx.with(|around, _| around.now())
}

impl Departure {
    pub fn new(around: &mut Around, name: &str, node: u8) -> Result<Self, Failure> {
        let (claim, now) = (Claim::new(around, name)?, around.now());
        bulk(around)?;
        if !around
            .get::<Cluster>()
            .peers()
            .any(|peer| peer.node == node)
        {
            return Err("no other node has that number; see cluster".into());
        }
        let guests = around.get_mut::<Guests>();
        guests.check_childless(&claim.settings.name)?;
        let disk = claim
            .running(guests)?
            .disk
            .as_ref()
            .map(|it| (it.volume, it.blocks));
        let unsent = Records::beginning_with(&outline(guests, &claim, disk.map_or(0, |it| it.1)));
        let (stream, (reply, open)) = (
            bulk(around)?.open(now, node, BulkService::Machines)?,
            question(),
        );
        around.get_mut::<Guests>().departures.push((stream, reply));
        let copies_max = COPIES_MAX.min(around.spare_bytes() / 4 / PAGE_BYTES);
        Ok(Self {
            claim,
            stream,
            _open: open,
            disk,
            unsent,
            answers: Records::default(),
            copies: BTreeMap::new(),
            copies_max,
            rounds: 0,
            works_since: (around.cpu().cores_present == 1).then_some(now),
            sent_bytes: 0,
        })
    }

    pub async fn run(&mut self, cx: &mut Cx) -> Result<Moved, Failure> {
        let begun = now(cx);
        self.sync(cx).await?;
        let (mut shortest, mut setbacks) = (LONG, 0);
        while (shortest > SHORT_ROUND || self.rounds < 3)
            && setbacks < 3
            && self.rounds < ROUNDS_MAX
        {
            let start = now(cx);
            self.send_round(cx).await?;
            self.sync(cx).await?;
            let took = now(cx).since(start);
            setbacks += u32::from(took >= shortest);
            shortest = shortest.min(took);
        }
        let (stopped, sent_before) = (now(cx), self.sent_bytes);
        self.works_since = None;
        let saved = self.claim.stop(cx).await?;
        self.send_round(cx).await?;
        self.unsent.put(Record::State, 0, &saved);
        self.sync(cx).await?;
        self.commit(cx).await?;
        let ended = now(cx);
        self.forward_frames(cx).await?;
        self.send(cx, false).await?;
        if self.disk.is_some() {
            change_volumes(
                cx,
                Change::Delete {
                    name: Name::cut_from(&self.claim.settings.volume),
                },
            )
            .await?;
        }
        Ok(Moved {
            took: ended.since(begun),
            last_round_bytes: self.sent_bytes - sent_before,
            sent_bytes: self.sent_bytes,
            downtime: ended.since(stopped),
        })
    }

    /// Sends all in the first round, and in later ones what was written since the one before.
    async fn send_round(&mut self, cx: &mut Cx) -> Result<(), Failure> {
        self.rounds += 1;
        let is_first = self.rounds == 1;
        if let Some(disk) = self.disk {
            let written = self
                .claim
                .with(cx, |running, _, _| {
                    running.disk.as_mut()?.written.replace(BTreeSet::new())
                })
                .await?;
            let all = 0..if is_first {
                disk.1.div_ceil(CHUNK_BLOCKS)
            } else {
                0
            };
            for number in all.chain(written.into_iter().flatten()) {
                let chunk = transfer(
                    cx,
                    Transfer::chunk(disk, VolumeOperation::Read, number),
                    &[],
                )
                .await?;
                if !is_first
                    || chunk
                        .bytes()
                        .as_chunks()
                        .0
                        .iter()
                        .any(|block| block != EMPTY_PAGE)
                {
                    self.unsent.put(Record::Disk, number as u32, chunk.bytes());
                }
                self.send_and_rest(cx).await?;
            }
        }
        let pages = self
            .claim
            .with(cx, |_, board, _| {
                let written = board.memory.protect();
                if is_first {
                    board.memory.used()
                } else {
                    written
                }
            })
            .await?;
        for numbers in pages.chunks(PAGES_A_TICK) {
            self.claim
                .with(cx, |_, board, _| {
                    for number in numbers {
                        let mut page = Box::new([0; PAGE_BYTES]);
                        board
                            .memory
                            .read(u64::from(*number) * PAGE_BYTES as u64, &mut *page);
                        let copy = self.copies.remove(number);
                        self.unsent.put_page(
                            *number,
                            &page,
                            copy.as_deref().or(is_first.then_some(EMPTY_PAGE)),
                        );
                        if !is_first && self.copies.len() < self.copies_max {
                            self.copies.insert(*number, page);
                        }
                    }
                })
                .await?;
            self.send_and_rest(cx).await?;
        }
        Ok(())
    }

    async fn send_and_rest(&mut self, cx: &mut Cx) -> Result<(), Failure> {
        self.send(cx, false).await?;
        if self.works_since.is_none_or(|since| now(cx) < since + SLICE) {
            return next_tick(cx, Duration::ZERO).await;
        }
        let until = now(cx) + SLICE;
        retry(cx, SLICE, |_, around| {
            Ok((around.now() >= until || around.jobs.pending() == 0).then_some(()))
        })
        .await?;
        self.works_since = Some(now(cx));
        Ok(())
    }

    async fn commit(&mut self, cx: &mut Cx) -> Result<(), Failure> {
        self.forward_frames(cx).await?;
        let is_paused = with_guests(cx, |guests, _| {
            guests.check_childless(&self.claim.settings.name)?;
            guests.is_changed = true;
            let running = self.claim.running(guests)?;
            running.has_moved = true;
            Ok::<_, Failure>(running.is_paused)
        })?;
        self.unsent.put(Record::Commit, is_paused.into(), &[]);
        self.sync(cx).await.map_err(|Failure { text, .. }| {
            Failure::new(format_args!(
                "{text}; the machine has left this node, and may need vm resume on node {}",
                self.stream.node
            ))
        })
    }

    /// Frames that came while the machine stood still would otherwise cost their senders a timeout.
    async fn forward_frames(&mut self, cx: &mut Cx) -> Result<(), Failure> {
        let frames = self.claim.with(cx, |running, board, around| {
            Some(running.link.as_mut()?.take_unseen(around, board))
        });
        for frame in frames.await?.into_iter().flatten() {
            self.unsent.put(
                Record::Frame,
                (frame.offload != Offload::Nothing).into(),
                &frame.bytes,
            );
        }
        Ok(())
    }

    /// Waits until the other node has carried out everything.
    async fn sync(&mut self, cx: &mut Cx) -> Result<(), Failure> {
        self.unsent.put(Record::Sync, 0, &[]);
        self.send(cx, true).await
    }

    async fn send(&mut self, cx: &mut Cx, awaits_answer: bool) -> Result<(), Failure> {
        retry(cx, RARELY, |_, around| {
            let (bulk, mut bytes) = (bulk(around)?, [0; 512]);
            let count = bulk.read(self.stream, &mut bytes)?;
            self.answers.add(&bytes[..count]);
            match self.answers.take()? {
                Some((Record::Done, ..)) if awaits_answer => return Ok(Some(())),
                Some((.., why)) => {
                    return Err(Failure::new(format_args!(
                        "node {}: {}",
                        self.stream.node,
                        String::from_utf8_lossy(why)
                    )));
                }
                None => {}
            }
            let count = bulk.write(self.stream, &self.unsent.bytes)?;
            self.unsent.bytes.drain(..count);
            self.sent_bytes += count;
            Ok((self.unsent.bytes.is_empty() && !awaits_answer).then_some(()))
        })
        .await
    }
}
