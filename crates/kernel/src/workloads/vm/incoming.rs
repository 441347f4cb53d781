//! Receives a machine that migrates to this node.
//!
//! If the stream ends before the VM is complete, everything is discarded. If it ends after that but before the commit,
//! this node cannot know whether the source has released the VM, so the VM stays here, paused.

use super::devices::link::GuestLink;
use super::devices::network_card::FRAMES_MAX;
use super::machine::{DAMAGED, VmParts};
use super::migration::bulk;
use super::records::{VmManifest, VmRecord, VmRecordBuffer, VmRecordKind};
use super::settings::VmSettings;
use super::volumes::{self, VolumeTransfer, VolumeTransferResult, WRITE};
use super::{Guests, scheduled};
use crate::net::vm_nics::VmFrame;
use crate::subsystem::KernelContext;
use alloc::boxed::Box;
use rayos_base::failure::Failure;
use rayos_base::log::Level;
use rayos_base::network_port::Offload;
use rayos_base::oneshot::Receiver;
use rayos_base::subject::Subject;
use rayos_peer::bulk::{BulkId, BulkService};
use rayos_platform::memory::guest::GuestMemory;
use rayos_volumes::{BLOCK_BYTES, VolumeChange, VolumeError, VolumeKind, VolumeName};

pub struct IncomingMigration {
    stream: BulkId,
    stage: Stage,
    records: VmRecordBuffer,
    creation: Option<Receiver<Result<(), VolumeError>>>,
    /// The volume created for the VM, until the VM is complete.
    volume: Option<VolumeName>,
    transfer: Option<Receiver<VolumeTransferResult>>,
    is_flushed: bool,
    is_ack_due: bool,
}

#[derive(Default)]
enum Stage {
    #[default]
    Opened,
    Copying(Box<(VmManifest, VmSettings, VmParts)>),
    Complete(VolumeName),
    Committed(VolumeName),
}

impl Guests {
    pub(super) fn step_streams(&mut self, cx: &mut KernelContext) {
        let Ok(streams) = bulk(cx) else {
            return;
        };
        for (stream, _) in self.outgoing.extract_if(.., |(_, open)| open.is_closed()) {
            streams.close(stream);
        }
        while let Some(stream) = streams.accept(BulkService::Machines) {
            self.incoming.push(IncomingMigration {
                stream,
                stage: Stage::Opened,
                records: VmRecordBuffer::default(),
                creation: None,
                volume: None,
                transfer: None,
                is_flushed: true,
                is_ack_due: false,
            });
        }
        let mut migrations = core::mem::take(&mut self.incoming);
        migrations.retain_mut(|migration| {
            let mut records = core::mem::take(&mut migration.records);
            let result = migration.step(self, cx, &mut records);
            migration.records = records;
            result
                .map_err(|failure| migration.end(self, cx, &failure.text))
                .is_ok()
        });
        self.incoming = migrations;
    }
}

impl IncomingMigration {
    /// Processes received records, at most one stream window.
    fn step(
        &mut self,
        guests: &mut Guests,
        cx: &mut KernelContext,
        records: &mut VmRecordBuffer,
    ) -> Result<(), Failure> {
        let mut bytes = [0; 8192];
        while self.is_disk_ready(guests, cx)? {
            if core::mem::take(&mut self.is_ack_due) {
                self.answer(cx, VmRecordKind::Done, "")?;
            }
            match records.take()? {
                Some(record) => self.on_record(guests, cx, record)?,
                None => match bulk(cx)?.read(self.stream, &mut bytes)? {
                    0 => break,
                    count => records.add(&bytes[..count]),
                },
            }
        }
        Ok(())
    }

    fn is_disk_ready(
        &mut self,
        guests: &mut Guests,
        cx: &mut KernelContext,
    ) -> Result<bool, Failure> {
        if let Some(created) = self.creation.as_ref().and_then(Receiver::try_recv) {
            self.creation = None;
            // Never delete a volume that already existed.
            created?.inspect_err(|_| self.volume = None)?;
        }
        if let Some(done) = self.transfer.as_ref().and_then(Receiver::try_recv) {
            self.transfer = None;
            done??;
        }
        Ok(self.creation.is_none()
            && self.transfer.is_none()
            && (self.volume.is_none() || guests.volume_client.has_capacity(cx)))
    }

    fn on_record(
        &mut self,
        guests: &mut Guests,
        cx: &mut KernelContext,
        (kind, number, bytes): VmRecord<'_>,
    ) -> Result<(), Failure> {
        match (kind, &mut self.stage) {
            (VmRecordKind::Manifest, Stage::Opened) => {
                self.begin(guests, cx, VmManifest::parse(number, bytes)?)?
            }
            (VmRecordKind::Memory, Stage::Copying(machine)) => machine
                .2
                .board
                .memory
                .write(number.into(), bytes)
                .ok_or(DAMAGED)?,
            (VmRecordKind::Disk, Stage::Copying(machine)) => {
                let transfer = VolumeTransfer::chunk(
                    volumes::find(cx, &machine.1.volume)?,
                    WRITE,
                    number.into(),
                );
                let data = bytes
                    .get(..transfer.blocks as usize * BLOCK_BYTES)
                    .ok_or(DAMAGED)?;
                self.transfer = Some(
                    guests
                        .volume_client
                        .submit(cx, transfer, |into| into.copy_from_slice(data)),
                );
                self.is_flushed = false;
            }
            (VmRecordKind::Sync, _) => {
                self.flush(guests, cx)?;
                self.is_ack_due = true;
            }
            (VmRecordKind::State, Stage::Copying(_)) => self.finish(guests, cx, bytes)?,
            (VmRecordKind::Frame, Stage::Complete(name) | Stage::Committed(name)) => {
                let link = guests.find(name)?.running_mut()?.link.as_mut();
                let offload = if number == 0 {
                    Offload::None
                } else {
                    Offload::Checksum {
                        start: 0,
                        offset: 0,
                    }
                };
                if let Some(link) = link.filter(|it| it.rx_queue.len() < FRAMES_MAX) {
                    link.rx_queue.push_back(VmFrame {
                        bytes: bytes.into(),
                        offload,
                    });
                }
            }
            (VmRecordKind::Commit, Stage::Complete(name)) => {
                let settings = guests.get(name)?.settings.clone();
                if let Some(has_arrived) = guests.check_expected(&settings)? {
                    *has_arrived = true;
                }
                let running = guests.find(name)?.running_mut()?;
                running.is_paused = number != 0;
                running.link.iter_mut().for_each(GuestLink::announce);
                guests.is_changed = true;
                cx.write_log(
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
        cx: &mut KernelContext,
        mut manifest: VmManifest,
    ) -> Result<(), Failure> {
        let settings = VmSettings {
            is_scheduled: manifest
                .options
                .pop_if(|it| it == scheduled::MARK)
                .is_some(),
            ..VmSettings::parse(&manifest.name, &manifest.options)?
        };
        guests.check_new(&settings)?;
        let parts = VmParts::new(cx, &settings, GuestMemory::new(settings.memory_bytes)?)?;
        if !settings.volume.is_empty() {
            let (name, bytes) = (
                VolumeName::truncated(&settings.volume),
                manifest.disk_blocks.saturating_mul(BLOCK_BYTES as u64),
            );
            self.volume = Some(name.clone());
            self.creation = Some(guests.volume_client.change(
                cx,
                VolumeChange::Create {
                    name,
                    kind: VolumeKind::Block,
                    bytes,
                },
            ));
        }
        self.stage = Stage::Copying(Box::new((manifest, settings, parts)));
        Ok(())
    }

    fn flush(&mut self, guests: &mut Guests, cx: &mut KernelContext) -> Result<(), Failure> {
        if let Some(name) = &self.volume
            && !core::mem::replace(&mut self.is_flushed, true)
        {
            let flush = VolumeTransfer::flush(volumes::find(cx, name)?.id);
            self.transfer = Some(guests.volume_client.submit(cx, flush, |_| {}));
        }
        Ok(())
    }

    /// Performs every fallible step, so that the commit cannot fail.
    fn finish(
        &mut self,
        guests: &mut Guests,
        cx: &mut KernelContext,
        saved: &[u8],
    ) -> Result<(), Failure> {
        let Stage::Copying(machine) = core::mem::take(&mut self.stage) else {
            return Err(DAMAGED.into());
        };
        let (
            VmManifest {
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
        self.flush(guests, cx)?;
        guests.add(cx.now(), settings)?;
        let started = guests.add_rules(cx.now(), &name, &rules).and_then(|()| {
            guests
                .power_on(cx, &name, parts, Subject::KERNEL, digest)?
                .is_paused = true;
            Ok(())
        });
        started.inspect_err(|_| guests.remove(&name))?;
        (self.stage, self.volume) = (Stage::Complete(VolumeName::truncated(&name)), None);
        Ok(())
    }

    /// Sends a response. The source waits for each one, so the stream has space for it.
    fn answer(
        &self,
        cx: &mut KernelContext,
        kind: VmRecordKind,
        text: &str,
    ) -> Result<usize, Failure> {
        let mut answer = VmRecordBuffer::default();
        answer.put(kind, 0, text.as_bytes());
        Ok(bulk(cx)?.write(self.stream, &answer.bytes)?)
    }

    fn end(&mut self, guests: &mut Guests, cx: &mut KernelContext, reason: &str) {
        // The stream itself may have failed.
        let _ = self.answer(cx, VmRecordKind::Refused, reason);
        bulk(cx).into_iter().for_each(|it| it.close(self.stream));
        if let Some(name) = self.volume.take() {
            guests
                .volume_client
                .change(cx, VolumeChange::Delete { name });
        }
        let node = self.stream.node;
        match &self.stage {
            Stage::Committed(_) => {}
            Stage::Complete(name) if guests.get(name).is_ok_and(|it| !it.settings.is_scheduled) => {
                cx.write_log(
                    Level::Error,
                    "vm",
                    format_args!(
                        "{name} is paused; resume it only if node {node} does not have it: {reason}"
                    ),
                )
            }
            _ => cx.write_log(
                Level::Warn,
                "vm",
                format_args!("migration from node {node} failed: {reason}"),
            ),
        }
    }
}
