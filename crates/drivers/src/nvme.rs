//! NVMe controllers (NVM Express 1.4); each namespace is a disk.
//!
//! There is one I/O queue pair, because the control loop's core submits all requests. Invariant: the queue has more
//! entries than all disks have slots, so it is never full.

use crate::controller::disk::{
    COMMAND_TIMEOUT_MILLIS, Command, DiskGeometry, DiskRequests, ScatterList,
};
use crate::controller::{
    ControllerKind, Error, Host, PAGE_BYTES, Result, invalid, sanitize_string,
};
use crate::devices::health::{DiskFailure, DiskHealth};
use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::vec::Vec;
use rayos_base::disk::DiskOperation;
use rayos_base::limits::{BLOCK_REQUEST_BYTES_MAX, BLOCK_REQUESTS_MAX, DISKS_MAX};
use rayos_base::time::{Duration, Instant};
use rayos_platform::memory::SharedMemory;

pub const KIND: ControllerKind = ControllerKind {
    name: "nvme",
    matches: |it| (it.class, it.subclass, it.interface) == (1, 8, 2),
    bars: &[0],
    uses_msix: true,
    run: |host| Box::pin(run(host)),
    halt: |host| host.write(CONFIGURATION, 0),
};

const CAPABILITIES: usize = 0x00;
const CONFIGURATION: usize = 0x14;
/// The configuration that enables the controller, with 4 KiB pages, 64-byte submissions and 16-byte completions.
const ENABLED: u32 = 1 | 6 << 16 | 4 << 20;
const SHUT_DOWN: u32 = 1 << 14;
const STATUS: usize = 0x1c;
const READY: u32 = 1;
const ADMIN_SIZES: usize = 0x24;
const ADMIN_SUBMISSIONS: usize = 0x28;
const ADMIN_COMPLETIONS: usize = 0x30;
const DOORBELLS: usize = 0x1000;

const CREATE_SUBMISSIONS: u8 = 0x01;
const GET_LOG_PAGE: u8 = 0x02;
const CREATE_COMPLETIONS: u8 = 0x05;
const IDENTIFY: u8 = 0x06;
const SET_FEATURES: u8 = 0x09;

const FLUSH: u8 = 0x00;

/// The bit for the temperature in the health log's Critical Warning field (5.14.1.2).
const TEMPERATURE_WARNING: u8 = 1 << 1;
/// The other bits, worst first. Bit 5 concerns the persistent memory region, which is not used.
const FAILURES: [(u8, DiskFailure); 4] = [
    (1 << 3, DiskFailure::ReadOnly),
    (1 << 2, DiskFailure::Unreliable),
    (1 << 0, DiskFailure::LowSpare),
    (1 << 4, DiskFailure::NoPowerLossProtection),
];

const HEALTH_INTERVAL: Duration = Duration::from_secs(10);
const ADMIN_ENTRIES: usize = 32;
const ENTRIES_MAX: usize = 256;
/// Size of the PRP list of the largest command.
const PRP_LIST_BYTES: usize = BLOCK_REQUEST_BYTES_MAX / PAGE_BYTES * 8;
const _: () = assert!(PAGE_BYTES.is_multiple_of(PRP_LIST_BYTES));

#[derive(Default)]
struct Submission {
    opcode: u8,
    id: u16,
    namespace: u32,
    data: [u64; 2],
    /// Command dwords 10 and 11; `count` is dword 12.
    argument: u64,
    count: u32,
}

/// A submission queue with its completion queue.
struct NvmeQueuePair<'a> {
    host: &'a Host,
    submissions: SharedMemory,
    completions: SharedMemory,
    entries: usize,
    doorbells: [usize; 2],
    /// The numbers of submitted and completed commands. `rung` holds the values that were last reported to the doorbell
    /// registers.
    counts: [usize; 2],
    rung: [usize; 2],
}

struct Namespace {
    id: u32,
    disk: Rc<DiskRequests>,
    prp_lists: SharedMemory,
}

/// Periodically reads the SMART / Health Information log (5.14.1.2), without blocking requests.
struct HealthLog {
    page: SharedMemory,
    /// When to read the log next. This is `None` while a read is in flight. After a failed read, the log is not read
    /// again.
    due: Option<Instant>,
}

impl HealthLog {
    fn step(&mut self, admin: &mut NvmeQueuePair<'_>) {
        let host = admin.host;
        if self.due.take_if(|due| *due <= host.now.get()).is_some() {
            admin.submit(&Submission {
                opcode: GET_LOG_PAGE,
                namespace: u32::MAX,
                data: [self.page.device_address(), 0],
                // Log page 2, 128 dwords.
                argument: 127 << 16 | 2,
                ..Submission::default()
            });
            admin.ring_doorbells();
        } else if self.due.is_none()
            && let Some((_, status)) = admin.take_completion()
        {
            admin.ring_doorbells();
            let health = (status == 0).then(|| self.parse());
            for unit in host.units.borrow().iter() {
                unit.info.borrow_mut().health = health;
            }
            self.due = (status == 0).then(|| host.now.get() + HEALTH_INTERVAL);
        }
    }

    fn parse(&self) -> DiskHealth {
        let warnings = self.page.read_u8(0);
        let failure = FAILURES.iter().find(|(bit, _)| warnings & bit != 0);
        let kelvins = u16::from_le_bytes([self.page.read_u8(1), self.page.read_u8(2)]);
        let celsius = u8::try_from(kelvins.saturating_sub(273)).ok();
        DiskHealth {
            wear_percent: Some(self.page.read_u8(5)),
            temperature_celsius: celsius.filter(|_| kelvins != 0),
            has_temperature_warning: warnings & TEMPERATURE_WARNING != 0,
            failure: failure.map(|(_, failure)| *failure),
        }
    }
}

async fn run(host: &Host) -> Result {
    let low = host.read(CAPABILITIES);
    let high = host.read(CAPABILITIES + 4);
    if high & 1 << 5 == 0 || high >> 16 & 15 != 0 {
        return Err(Error::Lacks("the NVM command set with pages of 4 KiB"));
    }
    let entries = ((low & 0xffff) as usize + 1).min(ENTRIES_MAX);
    let stride = 4 << (high & 15);
    let timeout = 500 * (u64::from(low >> 24) + 1);
    if entries < 2 {
        return invalid("queue size", entries as u64);
    }
    if DOORBELLS + 4 * stride > host.bars[0].bytes() {
        return invalid("doorbell stride", stride as u64);
    }
    host.write(CONFIGURATION, 0);
    host.wait_for_zero("reset", timeout, (STATUS, READY))
        .await?;
    host.enable_dma().await;

    let mut admin = NvmeQueuePair::new(host, ADMIN_ENTRIES, [0, stride])?;
    host.write(ADMIN_SIZES, (ADMIN_ENTRIES as u32 - 1) * 0x1_0001);
    host.write_address(ADMIN_SUBMISSIONS, admin.submissions.device_address());
    host.write_address(ADMIN_COMPLETIONS, admin.completions.device_address());
    host.write(CONFIGURATION, ENABLED);
    host.wait_for("start", timeout, || host.read(STATUS) & READY != 0)
        .await?;

    let mut io = NvmeQueuePair::new(host, entries, [2 * stride, 3 * stride])?;
    // Create I/O queue pair 1, which is physically contiguous and raises interrupts (5.21.1.7, 5.3, 5.4).
    let queue = (entries as u64 - 1) << 16 | 1;
    for (opcode, address, argument) in [
        (SET_FEATURES, 0, 7),
        (
            CREATE_COMPLETIONS,
            io.completions.device_address(),
            queue | 3 << 32,
        ),
        (
            CREATE_SUBMISSIONS,
            io.submissions.device_address(),
            queue | 0x1_0001 << 32,
        ),
    ] {
        admin.execute(opcode, 0, address, argument).await?;
    }
    let namespaces = find_namespaces(&mut admin, entries - 1).await?;
    let mut health = HealthLog {
        page: host.allocate(PAGE_BYTES)?,
        due: Some(Instant::ZERO),
    };
    host.is_started.set(true);

    let mut segments = ScatterList::new();
    loop {
        io.serve(&namespaces, &mut segments)?;
        if host.is_powering_off.get() && io.is_idle() {
            break;
        }
        health.step(&mut admin);
        host.next_poll().await;
    }

    // Flush the cache, and then announce the shutdown (7.6.2).
    for namespace in &namespaces {
        if namespace.disk.geometry.has_write_cache {
            // The shutdown must be announced even if the flush fails.
            let _ = io.execute(FLUSH, namespace.id, 0, 0).await;
        }
    }
    host.write(CONFIGURATION, ENABLED | SHUT_DOWN);
    host.wait_for("shutdown", timeout, || host.read(STATUS) >> 2 & 3 == 2)
        .await
}

/// Identifies the controller and its namespaces (5.15.2).
async fn find_namespaces(admin: &mut NvmeQueuePair<'_>, slots: usize) -> Result<Vec<Namespace>> {
    let host = admin.host;
    let page = host.allocate(PAGE_BYTES)?;
    let text = |range: core::ops::Range<usize>| sanitize_string(range.map(|at| page.read_u8(at)));

    admin.execute(IDENTIFY, 0, page.device_address(), 1).await?;
    let model = text(24..64);
    let count = page.read_u32(516);
    let common = DiskGeometry {
        serial: text(4..24),
        has_write_cache: page.read_u8(525) & 1 != 0,
        can_discard: page.read_u16(520) & 1 << 2 != 0,
        can_write_zeroes: page.read_u16(520) & 1 << 3 != 0,
        command_bytes_max: match page.read_u8(77) {
            shift @ 1..16 => BLOCK_REQUEST_BYTES_MAX.min(PAGE_BYTES << shift),
            _ => BLOCK_REQUEST_BYTES_MAX,
        },
        needs_whole_pages: true,
        ..DiskGeometry::default()
    };

    // List the namespaces only if there are several. A version 1.0 controller has a single namespace and does not
    // support listing.
    let mut ids = Vec::from([1]);
    if count != 1 {
        admin.execute(IDENTIFY, 0, page.device_address(), 2).await?;
        let listed = (0..DISKS_MAX.min(slots)).map(|index| page.read_u32(4 * index));
        ids = listed.take_while(|id| *id != 0).collect();
    }
    if let Some(pair) = ids.windows(2).find(|pair| pair[0] >= pair[1]) {
        return invalid("namespace out of order", pair[1]);
    }

    let mut namespaces = Vec::new();
    for &id in &ids {
        admin
            .execute(IDENTIFY, id, page.device_address(), 0)
            .await?;
        let unit = host.start_unit(&[id]);
        unit.set_description("NVMe namespace", model.clone());

        let format = page.read_u32(128 + 4 * usize::from(page.read_u8(26) & 15));
        let metadata_bytes = format as u16;
        let shift = (format >> 16) as u8;
        if metadata_bytes != 0 || !(9..=12).contains(&shift) {
            host.on_unit_error(
                &unit,
                Error::Lacks("blocks of up to 4 KiB without metadata"),
            );
            continue;
        }

        let geometry = DiskGeometry {
            blocks: page.read_u64(0),
            block_bytes: 1 << shift,
            is_read_only: page.read_u8(99) & 1 != 0,
            slots: (slots / ids.len()).min(BLOCK_REQUESTS_MAX),
            ..common.clone()
        };
        let prp_lists = host.allocate(geometry.slots * PRP_LIST_BYTES)?;
        let disk = host.register_disk(&unit, geometry)?;
        namespaces.push(Namespace {
            id,
            disk,
            prp_lists,
        });
    }
    Ok(namespaces)
}

impl<'a> NvmeQueuePair<'a> {
    fn new(host: &'a Host, entries: usize, doorbells: [usize; 2]) -> Result<Self> {
        Ok(Self {
            host,
            submissions: host.allocate(entries * 64)?,
            completions: host.allocate(entries * 16)?,
            entries,
            doorbells,
            counts: [0; 2],
            rung: [0; 2],
        })
    }

    fn submit(&mut self, it: &Submission) {
        let memory = &self.submissions;
        let at = self.counts[0] % self.entries * 64;
        memory.write_u32(at, u32::from(it.id) << 16 | u32::from(it.opcode));
        memory.write_u32(at + 4, it.namespace);
        memory.write_u64(at + 24, it.data[0]);
        memory.write_u64(at + 32, it.data[1]);
        memory.write_u64(at + 40, it.argument);
        memory.write_u32(at + 48, it.count);
        self.counts[0] += 1;
    }

    const fn is_idle(&self) -> bool {
        self.counts[0] == self.counts[1]
    }

    /// Takes the next completion and returns its command ID and status.
    fn take_completion(&mut self) -> Option<(u16, u16)> {
        let round = self.counts[1] / self.entries;
        let at = self.counts[1] % self.entries * 16;
        let status = self.completions.read_u16_acquire(at + 14);
        (usize::from(status & 1) != round & 1).then(|| {
            self.counts[1] += 1;
            self.host.expects_interrupt.set(true);
            (self.completions.read_u16(at + 12), status >> 1)
        })
    }

    fn ring_doorbells(&mut self) {
        for side in 0..2 {
            let count = self.counts[side];
            if core::mem::replace(&mut self.rung[side], count) != count {
                self.host.write(
                    DOORBELLS + self.doorbells[side],
                    (count % self.entries) as u32,
                );
            }
        }
    }

    /// Runs a command on an idle queue.
    async fn execute(&mut self, opcode: u8, namespace: u32, address: u64, argument: u64) -> Result {
        let host = self.host;
        let id = self.counts[0] as u16;
        self.submit(&Submission {
            opcode,
            id,
            namespace,
            data: [address, 0],
            argument,
            count: 0,
        });
        self.ring_doorbells();
        let mut completion = (0, 0);
        let is_completed = || self.take_completion().map(|it| completion = it).is_some();
        host.wait_for("admin command", COMMAND_TIMEOUT_MILLIS, is_completed)
            .await?;
        self.ring_doorbells();
        match completion {
            (other, _) if other != id => invalid("completed command", other),
            (_, 0) => Ok(()),
            (_, status) => invalid("admin command status", status),
        }
    }

    fn serve(&mut self, namespaces: &[Namespace], segments: &mut ScatterList) -> Result {
        while let Some((id, status)) = self.take_completion() {
            let [index, slot] = id.to_be_bytes().map(usize::from);
            let Some(namespace) = namespaces.get(index) else {
                return invalid("completed command", id);
            };
            namespace.disk.complete(slot, status == 0)?;
        }
        let now = self.host.now.get();
        for (index, namespace) in namespaces.iter().enumerate() {
            namespace.disk.check_timeouts(now)?;
            while let Some(command) = namespace.disk.next_command(now, segments) {
                self.submit(&Submission {
                    id: (index << 8 | command.slot) as u16,
                    namespace: namespace.id,
                    ..namespace.encode(command, segments)
                });
            }
        }
        self.ring_doorbells();
        Ok(())
    }
}

impl Namespace {
    /// Builds an I/O command and its PRP list (4.3 and 6).
    fn encode(&self, command: Command, segments: &ScatterList) -> Submission {
        let at = command.slot * PRP_LIST_BYTES;
        let list = self.prp_lists.device_address() + at as u64;
        let opcode = match command.operation {
            DiskOperation::Flush => return Submission::default(),
            DiskOperation::Write => 0x01,
            DiskOperation::Read => 0x02,
            DiskOperation::WriteZeroes => 0x08,
            DiskOperation::Discard => {
                self.prp_lists
                    .write_u64(at, u64::from(command.blocks) << 32);
                self.prp_lists.write_u64(at + 8, command.block);
                return Submission {
                    opcode: 0x09,
                    data: [list, 0],
                    argument: 4 << 32,
                    ..Submission::default()
                };
            }
        };

        let pages =
            |&(start, bytes): &(u64, u32)| (start..start + u64::from(bytes)).step_by(PAGE_BYTES);
        let mut pages = segments.iter().flat_map(pages);
        let mut data = [pages.next().unwrap_or(0), 0];
        for (index, page) in pages.enumerate() {
            self.prp_lists.write_u64(at + 8 * index, page);
            data[1] = if index == 0 { page } else { list };
        }

        Submission {
            opcode,
            data,
            argument: command.block,
            count: command.blocks - 1,
            ..Submission::default()
        }
    }
}
