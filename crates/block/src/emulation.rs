//! 512-byte sector emulation for disks with larger logical blocks (4Kn).
//!
//! Requests of whole blocks pass through. Other reads and writes go through a bounce buffer, and such a write is a
//! read-modify-write, as in the firmware of a 512e disk.
//!
//! Invariant: a write stores the other sectors of its blocks with the bytes that they already have, so they survive a
//! power cut however the write is torn. Nobody changes them between the read and the write: only one request is
//! emulated at a time, and a request of whole blocks would overlap the emulated one, which callers must avoid anyway.

use rayos_base::buffer::Buffer;
use rayos_base::disk::DiskOperation::{Read, Write};
use rayos_base::disk::{
    Disk, DiskCompletion, DiskError, DiskInfo, DiskPayload, DiskRequest, DiskView, SECTOR_BYTES,
};

/// The emulation state of one disk.
pub(crate) struct SectorEmulation {
    /// The bounce buffer, or `None` while the disk is using it.
    bounce: Option<Buffer>,
    active: Option<EmulatedRequest>,
}

struct EmulatedRequest {
    request: DiskRequest,
    /// The value of `DiskInfo::starts` when the request was accepted.
    starts: u32,
}

/// A disk that reads and writes any range of sectors.
pub(crate) struct EmulatedDisk<'a> {
    pub disk: &'a mut dyn Disk,
    pub state: &'a mut SectorEmulation,
}

impl SectorEmulation {
    pub(crate) const fn new(bounce: Buffer) -> Self {
        Self {
            bounce: Some(bounce),
            active: None,
        }
    }
}

impl EmulatedDisk<'_> {
    /// Reads blocks of `request` into the bounce buffer, starting with the one that contains sector `from`.
    fn read_window(&mut self, request: &DiskRequest, from: u64) -> Result<(), DiskError> {
        let bounce = self.state.bounce.take().ok_or(DiskError::Busy)?;
        let info = self.info();
        let round_down = |sector: u64| sector - sector % info.block_sectors;
        let sectors_max = (bounce.capacity().min(info.transfer_bytes_max) / SECTOR_BYTES) as u64;
        let sector = round_down(from);
        let left = (request.sector + request.sectors - sector).next_multiple_of(info.block_sectors);
        self.submit_window(DiskRequest {
            tag: request.tag,
            operation: Read,
            sector,
            sectors: left.min(round_down(sectors_max)),
            data: DiskPayload::One(bounce),
        })
    }

    fn submit_window(&mut self, window: DiskRequest) -> Result<(), DiskError> {
        self.disk.submit(window).map_err(|(error, window)| {
            self.state.bounce = window.data.into_single();
            error
        })
    }

    /// Continues a request after a transfer of the bounce buffer. Returns whether the request is complete.
    fn on_window_done(
        &mut self,
        active: &mut EmulatedRequest,
        done: DiskCompletion,
    ) -> Result<bool, DiskError> {
        let request = &mut active.request;
        let mut window = done.request;
        // A restart may have lost earlier windows, which the queue does not know as unflushed writes yet.
        let result = if self.info().starts == active.starts {
            done.result
        } else {
            Err(DiskError::Gone)
        };
        if result.is_ok() && window.operation == Read {
            copy_overlap(request, &mut window);
            if request.operation == Write {
                window.operation = Write;
                return self.submit_window(window).map(|()| false);
            }
        }
        self.state.bounce = window.data.into_single();
        result?;
        let next = window.sector + window.sectors;
        if next < request.sector + request.sectors {
            self.read_window(request, next).map(|()| false)
        } else {
            Ok(true)
        }
    }
}

impl Disk for EmulatedDisk<'_> {
    fn info(&self) -> DiskInfo {
        self.disk.info()
    }

    fn submit(&mut self, request: DiskRequest) -> Result<(), (DiskError, DiskRequest)> {
        let info = self.info();
        if !needs_emulation(&request, &info) {
            return self.disk.submit(request);
        }
        if let Err(error) = self.read_window(&request, request.sector) {
            return Err((error, request));
        }
        let starts = info.starts;
        self.state.active = Some(EmulatedRequest { request, starts });
        Ok(())
    }

    fn kick(&mut self) {
        self.disk.kick();
    }

    fn completed(&mut self) -> Option<DiskCompletion> {
        loop {
            let done = self.disk.completed()?;
            let tag = done.request.tag;
            let Some(mut active) = self.state.active.take_if(|it| it.request.tag == tag) else {
                return Some(done);
            };
            let result = self.on_window_done(&mut active, done);
            if result != Ok(false) {
                let request = active.request;
                let result = result.map(drop);
                return Some(DiskCompletion { request, result });
            }
            self.state.active = Some(active);
            self.disk.kick();
        }
    }

    fn view(&self) -> DiskView {
        self.disk.view()
    }
}

/// Whether a buffer of the request starts or ends inside a block. Invalid requests are left for the disk to reject.
fn needs_emulation(request: &DiskRequest, info: &DiskInfo) -> bool {
    let is_valid = matches!(request.operation, Read | Write)
        && request.sector.saturating_add(request.sectors) <= info.sectors
        && (1..=(request.data.byte_count() / SECTOR_BYTES) as u64).contains(&request.sectors);
    if !is_valid {
        return false;
    }
    let mut is_aligned = request.sector.is_multiple_of(info.block_sectors);
    request
        .data
        .visit(transfer_bytes(request), &mut |_, bytes| {
            is_aligned &= bytes.is_multiple_of(info.block_sectors as usize * SECTOR_BYTES);
        });
    !is_aligned
}

const fn transfer_bytes(request: &DiskRequest) -> usize {
    request.sectors as usize * SECTOR_BYTES
}

/// Copies the sectors that both have in common: into `window` if `request` is a write, and out of it otherwise.
fn copy_overlap(request: &mut DiskRequest, window: &mut DiskRequest) {
    let mut sector = request.sector;
    window
        .data
        .visit_mut(transfer_bytes(window), &mut |bounce| {
            let (bounce, _) = bounce.as_chunks_mut::<SECTOR_BYTES>();
            request
                .data
                .visit_mut(transfer_bytes(request), &mut |segment| {
                    for own in segment.as_chunks_mut().0 {
                        let index = sector.checked_sub(window.sector);
                        match index.and_then(|it| bounce.get_mut(it as usize)) {
                            Some(bounced) if request.operation == Write => *bounced = *own,
                            Some(bounced) => *own = *bounced,
                            None => {}
                        }
                        sector += 1;
                    }
                });
        });
}
