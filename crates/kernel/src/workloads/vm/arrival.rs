//! Receives a machine that migrates to this node.
//!
//! If the stream ends before the machine is whole, nothing of it stays. If it ends between that and the commit, this
//! node cannot know whether the other one has given it up, so the machine stays here, paused.

use super::devices::link::Link;
use super::devices::network_card::FRAMES_MAX;
use super::machine::{DAMAGED, Parts};
use super::migration::bulk;
use super::records::{Outline, Record, Records, Taken};
use super::settings::Settings;
use super::volumes::{self, Transfer, Transferred, WRITE};
use super::{Guests, scheduled};
use crate::net::stations::Delivery;
use crate::subsystem::Around;
use alloc::boxed::Box;
use rayos_base::failure::Failure;
use rayos_base::log::Level;
use rayos_base::network_port::Offload;
use rayos_base::oneshot::Answer;
use rayos_base::subject::Subject;
use rayos_peer::bulk::{BulkId, BulkService};
use rayos_platform::memory::guest::GuestMemory;
use rayos_volumes::{BLOCK_BYTES, Change, Kind, Name, VolumeError};

pub struct Arrival {
    stream: BulkId,
    stage: Stage,
    records: Records,
    creation: Option<Answer<Result<(), VolumeError>>>,
    /// The volume that was created for it, until the machine is whole.
    volume: Option<Name>,
    transfer: Option<Answer<Transferred>>,
    is_flushed: bool,
    owes_answer: bool,
}

#[derive(Default)]
enum Stage {
    #[default]
    Opened,
    Copying(Box<(Outline, Settings, Parts)>),
    Whole(Name),
    Committed(Name),
}

impl Guests {
    pub(super) fn step_streams(&mut self, around: &mut Around) {
        let Ok(streams) = bulk(around) else {
            return;
        };
        for (stream, _) in self
            .departures
            .extract_if(.., |(_, open)| open.is_abandoned())
        {
            streams.close(stream);
        }
        while let Some(stream) = streams.accept(BulkService::Machines) {
            self.arrivals.push(Arrival {
                stream,
                stage: Stage::Opened,
                records: Records::default(),
                creation: None,
                volume: None,
                transfer: None,
                is_flushed: true,
                owes_answer: false,
            });
        }
        let mut arrivals = core::mem::take(&mut self.arrivals);
        arrivals.retain_mut(|arrival| {
            let mut records = core::mem::take(&mut arrival.records);
            let result = arrival.step(self, around, &mut records);
            arrival.records = records;
            result
                .map_err(|failure| arrival.end(self, around, &failure.text))
                .is_ok()
        });
        self.arrivals = arrivals;
    }
}

impl Arrival {
    /// Takes at most the stream's window.
    fn step(
        &mut self,
        guests: &mut Guests,
        around: &mut Around,
        records: &mut Records,
    ) -> Result<(), Failure> {
        let mut bytes = [0; 8192];
        while self.is_disk_ready(guests, around)? {
            if core::mem::take(&mut self.owes_answer) {
                self.answer(around, Record::Done, "")?;
            }
            match records.take()? {
                Some(record) => self.on_record(guests, around, record)?,
                None => match bulk(around)?.read(self.stream, &mut bytes)? {
                    0 => break,
                    count => records.add(&bytes[..count]),
                },
            }
        }
        Ok(())
    }

    fn is_disk_ready(&mut self, guests: &mut Guests, around: &mut Around) -> Result<bool, Failure> {
        if let Some(created) = self.creation.as_ref().and_then(Answer::take) {
            self.creation = None;
            // A volume that was there before is not ours to delete.
            created?.inspect_err(|_| self.volume = None)?;
        }
        if let Some(done) = self.transfer.as_ref().and_then(Answer::take) {
            self.transfer = None;
            done??;
        }
        Ok(self.creation.is_none()
            && self.transfer.is_none()
            && (self.volume.is_none() || guests.desk.has_room(around)))
    }

    fn on_record(
        &mut self,
        guests: &mut Guests,
        around: &mut Around,
        (kind, number, bytes): Taken<'_>,
    ) -> Result<(), Failure> {
        match (kind, &mut self.stage) {
            (Record::Outline, Stage::Opened) => {
                self.begin(guests, around, Outline::parse(number, bytes)?)?
            }
            (Record::Memory, Stage::Copying(machine)) => machine
                .2
                .board
                .memory
                .write(number.into(), bytes)
                .ok_or(DAMAGED)?,
            (Record::Disk, Stage::Copying(machine)) => {
                let transfer = Transfer::chunk(
                    volumes::find(around, &machine.1.volume)?,
                    WRITE,
                    number.into(),
                );
                let data = bytes
                    .get(..transfer.blocks as usize * BLOCK_BYTES)
                    .ok_or(DAMAGED)?;
                self.transfer = Some(
                    guests
                        .desk
                        .ask(around, transfer, |into| into.copy_from_slice(data)),
                );
                self.is_flushed = false;
            }
            (Record::Sync, _) => {
                self.flush(guests, around)?;
                self.owes_answer = true;
            }
            (Record::State, Stage::Copying(_)) => self.finish(guests, around, bytes)?,
            (Record::Frame, Stage::Whole(name) | Stage::Committed(name)) => {
                let link = guests.find(name)?.running_mut()?.link.as_mut();
                let offload = if number == 0 {
                    Offload::Nothing
                } else {
                    Offload::Checksum {
                        start: 0,
                        offset: 0,
                    }
                };
                if let Some(link) = link.filter(|it| it.arriving.len() < FRAMES_MAX) {
                    link.arriving.push_back(Delivery {
                        bytes: bytes.into(),
                        offload,
                    });
                }
            }
            (Record::Commit, Stage::Whole(name)) => {
                let settings = guests.get(name)?.settings.clone();
                if let Some(has_arrived) = guests.check_expected(&settings)? {
                    *has_arrived = true;
                }
                let running = guests.find(name)?.running_mut()?;
                running.is_paused = number != 0;
                running.link.iter_mut().for_each(Link::announce);
                guests.is_changed = true;
                around.note(
                    Level::Info,
                    "vm",
                    format_args!("{name}: arrived from node {}", self.stream.node),
                );
                self.stage = Stage::Committed(name.clone());
            }
            _ => return Err(DAMAGED.into()),
        }
        Ok(())
    }

    fn begin(
        &mut self,
        guests: &mut Guests,
        around: &mut Around,
        mut outline: Outline,
    ) -> Result<(), Failure> {
        let settings = Settings {
            is_scheduled: outline.words.pop_if(|it| it == scheduled::MARK).is_some(),
            ..Settings::parse(&outline.name, &outline.words)?
        };
        guests.check_new(&settings)?;
        let parts = Parts::new(around, &settings, GuestMemory::new(settings.memory_bytes)?)?;
        if !settings.volume.is_empty() {
            let (name, bytes) = (
                Name::cut_from(&settings.volume),
                outline.disk_blocks.saturating_mul(BLOCK_BYTES as u64),
            );
            self.volume = Some(name.clone());
            self.creation = Some(guests.desk.change(
                around,
                Change::Create {
                    name,
                    kind: Kind::Block,
                    bytes,
                },
            ));
        }
        self.stage = Stage::Copying(Box::new((outline, settings, parts)));
        Ok(())
    }

    fn flush(&mut self, guests: &mut Guests, around: &mut Around) -> Result<(), Failure> {
        if let Some(name) = &self.volume
            && !core::mem::replace(&mut self.is_flushed, true)
        {
            let flush = Transfer::flush(volumes::find(around, name)?.0);
            self.transfer = Some(guests.desk.ask(around, flush, |_| {}));
        }
        Ok(())
    }

    /// Does all that can fail, so that the commit cannot.
    fn finish(
        &mut self,
        guests: &mut Guests,
        around: &mut Around,
        saved: &[u8],
    ) -> Result<(), Failure> {
        let Stage::Copying(machine) = core::mem::take(&mut self.stage) else {
            return Err(DAMAGED.into());
        };
        let (
            Outline {
                name,
                rules,
                digest,
                ..
            },
            settings,
            mut parts,
        ) = *machine;
        guests.check_expected(&settings)?;
        parts.restore(saved)?;
        self.flush(guests, around)?;
        guests.add(around.now(), settings)?;
        let started = guests
            .add_rules(around.now(), &name, &rules)
            .and_then(|()| {
                guests
                    .switch_on(around, &name, parts, (Subject::KERNEL, digest))?
                    .is_paused = true;
                Ok(())
            });
        started.inspect_err(|_| guests.remove(&name))?;
        (self.stage, self.volume) = (Stage::Whole(Name::cut_from(&name)), None);
        Ok(())
    }

    /// The other node waits for each answer, so there is room for it.
    fn answer(&self, around: &mut Around, kind: Record, text: &str) -> Result<usize, Failure> {
        let mut answer = Records::default();
        answer.put(kind, 0, text.as_bytes());
        Ok(bulk(around)?.write(self.stream, &answer.bytes)?)
    }

    fn end(&mut self, guests: &mut Guests, around: &mut Around, why: &str) {
        // The stream may be what has failed.
        let _ = self.answer(around, Record::Refused, why);
        bulk(around)
            .into_iter()
            .for_each(|it| it.close(self.stream));
        if let Some(name) = self.volume.take() {
            guests.desk.change(around, Change::Delete { name });
        }
        let node = self.stream.node;
        match &self.stage {
            Stage::Committed(_) => {}
            Stage::Whole(name) if guests.get(name).is_ok_and(|it| !it.settings.is_scheduled) => {
                around.note(
                    Level::Error,
                    "vm",
                    format_args!(
                        "{name} is paused; resume it only if node {node} does not have it: {why}"
                    ),
                )
            }
            _ => around.note(
                Level::Warn,
                "vm",
                format_args!("migration from node {node} failed: {why}"),
            ),
        }
    }
}
