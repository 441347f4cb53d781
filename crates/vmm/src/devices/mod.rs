//! The guest's virtio devices, with their addresses and interrupts.
//!
//! The network card and the balloon run on the guest's core, within its time slice. The control loop serves the other
//! devices and admits every operation on behalf of the VM's tenant.

mod balloon;
pub mod disk_request;
pub mod gpu;
pub mod keyboard;
pub mod network_card;
mod packet;
pub mod pci;
pub mod virtio;
pub mod vsock;

pub use self::packet::leased_address;

use self::balloon::Balloon;
use self::gpu::GuestGpu;
use self::network_card::NetworkCard;
use self::virtio::GuestTransport;
use self::virtio::register::{CONFIGURATION, QUEUE_NOTIFY, STATUS};
use super::mmio::read_little_endian;
use alloc::boxed::Box;
use rayos_base::sorted::SortedMap;
use rayos_platform::memory::guest::GuestMemory;
use serde::{Deserialize, Serialize};

/// Base address of the consecutive register blocks of virtio-mmio.
pub(crate) const BASE_ADDRESS: u64 = 0xfeb0_0000;
pub(crate) const REGISTER_BLOCK_BYTES: u64 = 0x200;
pub const DEVICE_COUNT: usize = VmDeviceKind::ALL.len();
/// The devices that a machine has take consecutive pins, from this one.
pub(crate) const FIRST_PIN: usize = 5;
pub const DISKS: [VmDeviceKind; 2] = [VmDeviceKind::Disk, VmDeviceKind::Disk1];
/// The slots for disks that come and go. Only a machine with a PCI bus has slots.
pub const DISK_SLOTS: usize = 64;

/// The maximum number of descriptor chains that the control loop serves from one queue in one tick.
pub const BATCH_CHAINS: usize = 16;

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum VmDeviceKind {
        Network => "network",
        Disk => "disk",
        Console => "console",
        Entropy => "entropy",
        Balloon => "balloon",
        Gpu => "gpu",
        Keyboard => "keyboard",
        Disk1 => "disk1",
        Vsock => "vsock",
    }
}

impl VmDeviceKind {
    pub fn disk_index(self) -> Option<usize> {
        DISKS.iter().position(|it| *it == self)
    }

    /// The virtio device ID and feature bits.
    pub const fn id_and_features(self) -> (u32, u64) {
        match self {
            Self::Network => (1, network_card::FEATURES),
            Self::Console => (3, 0),
            Self::Entropy => (4, 0),
            Self::Balloon => (5, balloon::FEATURES),
            Self::Gpu => (16, 0),
            Self::Keyboard => (18, 0),
            Self::Vsock => (19, 0),
            _ => (2, disk_request::FEATURES),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskAddress {
    /// An index into `DISKS`.
    Fixed(usize),
    Slot(usize),
}

#[derive(Clone, Copy)]
enum DeviceIndex {
    Fixed(VmDeviceKind),
    Slot(usize),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SlotDisk {
    pub transport: GuestTransport,
    config: [u32; 15],
}

#[derive(Default, Serialize, Deserialize)]
pub struct VmDevices {
    /// On the heap, because a machine is moved through the stack several times.
    pub transports: Box<[GuestTransport; DEVICE_COUNT]>,
    pub card: NetworkCard,
    #[serde(skip)]
    disk_configs: [[u32; 15]; DISKS.len()],
    /// The slots that are not empty.
    pub(crate) slots: SortedMap<usize, SlotDisk>,
    /// The PCI function whose BAR reads as its size instead of its address.
    sized_function: Option<u8>,
    pub balloon: Balloon,
    pub gpu: GuestGpu,
    keyboard_select: [u8; 2],
    /// Whether input goes to the virtio console instead of the serial line. Input goes to whichever of the two produced
    /// the last output.
    pub uses_console: bool,
    /// Whether `process` has anything to do.
    pub has_work: bool,
    /// Whether the control loop has anything to serve.
    pub needs_service: bool,
}

impl VmDevices {
    pub fn new(present: &[VmDeviceKind], display: Option<(u16, u16)>) -> Self {
        Self {
            transports: Box::new(VmDeviceKind::ALL.map(|kind| {
                let (number, features) = kind.id_and_features();
                GuestTransport::new(if present.contains(&kind) { number } else { 0 }, features)
            })),
            gpu: GuestGpu::new(display.unwrap_or_default()),
            ..Self::default()
        }
    }

    pub(crate) const fn offer_page_reporting(&mut self) {
        self.transport(VmDeviceKind::Balloon).device_features |= balloon::PAGE_REPORTING;
    }

    /// Returns whether these saved devices can replace the VM's current devices, `own`. They must match `own` and be
    /// within their limits.
    pub fn can_replace(&self, own: &Self) -> bool {
        let mut pairs = self.transports.iter().zip(own.transports.iter());
        pairs.all(|(one, other)| one.device_id == other.device_id)
            && self
                .slots
                .keys()
                .all(|it| own.has_pci() && *it < DISK_SLOTS)
            && self.gpu.can_replace(&own.gpu)
    }

    #[inline]
    pub const fn transport(&mut self, kind: VmDeviceKind) -> &mut GuestTransport {
        &mut self.transports[kind as usize]
    }

    /// Whether the devices are on a PCI bus, and not on virtio-mmio. That is so in a sandbox, the only machine with vsock.
    pub(crate) const fn has_pci(&self) -> bool {
        self.transports[VmDeviceKind::Vsock as usize].device_id != 0
    }

    /// The devices on virtio-mmio, in the order of their pins.
    pub(crate) fn mmio_devices(&self) -> impl Iterator<Item = VmDeviceKind> + use<> {
        let is_present = self.transports.each_ref().map(|it| it.device_id != 0);
        let has_mmio = !self.has_pci();
        let all = VmDeviceKind::ALL.into_iter();
        all.filter(move |kind| has_mmio && is_present[*kind as usize])
    }

    /// Returns a disk's transport and configuration space. An empty slot gets a new disk.
    #[inline]
    pub fn disk(&mut self, address: DiskAddress) -> (&mut GuestTransport, &mut [u32; 15]) {
        match address {
            DiskAddress::Fixed(index) => (
                &mut self.transports[DISKS[index] as usize],
                &mut self.disk_configs[index],
            ),
            DiskAddress::Slot(slot) => {
                let (id, features) = VmDeviceKind::Disk.id_and_features();
                let disk = self.slots.entry(slot).or_insert_with(|| SlotDisk {
                    transport: GuestTransport::new(id, features),
                    config: [0; 15],
                });
                (&mut disk.transport, &mut disk.config)
            }
        }
    }

    /// Forgets the disk's queues too, so that no request in them reaches the slot's next disk.
    pub fn empty_slot(&mut self, slot: usize) {
        self.slots.remove(&slot);
    }

    /// Returns `None` for an empty slot, and for a device that the machine does not have.
    fn transport_at(&mut self, device: DeviceIndex) -> Option<&mut GuestTransport> {
        match device {
            DeviceIndex::Fixed(kind) => Some(self.transport(kind)).filter(|it| it.device_id != 0),
            DeviceIndex::Slot(slot) => Some(&mut self.slots.get_mut(&slot)?.transport),
        }
    }

    /// Reads from the register blocks of virtio-mmio.
    pub fn read(&self, offset: u64) -> u64 {
        let kind = VmDeviceKind::ALL.get((offset / REGISTER_BLOCK_BYTES) as usize);
        kind.map_or(u64::MAX, |kind| {
            self.read_register(DeviceIndex::Fixed(*kind), offset % REGISTER_BLOCK_BYTES)
        })
    }

    pub fn write(&mut self, offset: u64, value: u32) {
        if let Some(kind) = VmDeviceKind::ALL.get((offset / REGISTER_BLOCK_BYTES) as usize) {
            let register = offset % REGISTER_BLOCK_BYTES;
            self.write_register(DeviceIndex::Fixed(*kind), register, value);
        }
    }

    fn read_register(&self, device: DeviceIndex, register: u64) -> u64 {
        match (device, register.checked_sub(CONFIGURATION)) {
            (DeviceIndex::Fixed(kind), None) => {
                self.transports[kind as usize].read(register).into()
            }
            (DeviceIndex::Fixed(kind), Some(at)) => self.read_configuration(kind, at),
            (DeviceIndex::Slot(slot), at) => match (self.slots.get(&slot), at) {
                (Some(disk), None) => disk.transport.read(register).into(),
                (Some(disk), Some(at)) => {
                    let config = bytes_of(&disk.config);
                    read_little_endian(config.get(at as usize..).unwrap_or_default())
                }
                (None, _) => 0,
            },
        }
    }

    fn read_configuration(&self, kind: VmDeviceKind, at: u64) -> u64 {
        let of = |bytes: &[u8]| read_little_endian(bytes.get(at as usize..).unwrap_or_default());
        match kind {
            VmDeviceKind::Network => of(&self.card.mac),
            VmDeviceKind::Balloon => {
                of(&bytes_of(&[self.balloon.target_pages, self.balloon.pages]))
            }
            VmDeviceKind::Vsock => of(&vsock::GUEST_CID.to_le_bytes()),
            VmDeviceKind::Gpu => of(&bytes_of(&gpu::CONFIGURATION)),
            VmDeviceKind::Keyboard => of(&keyboard::configuration(self.keyboard_select)),
            _ => kind
                .disk_index()
                .map_or(0, |it| of(&bytes_of(&self.disk_configs[it]))),
        }
    }

    fn write_register(&mut self, device: DeviceIndex, register: u64, value: u32) {
        use DeviceIndex::Fixed;
        let Some(transport) = self.transport_at(device) else {
            return;
        };
        transport.write(register, value);
        match (device, register) {
            (Fixed(VmDeviceKind::Network | VmDeviceKind::Balloon), QUEUE_NOTIFY) => {
                self.has_work = true
            }
            (_, QUEUE_NOTIFY) => self.needs_service = true,
            (Fixed(VmDeviceKind::Gpu), STATUS) if value == 0 => {
                self.gpu = GuestGpu::new(self.gpu.size);
                self.needs_service = true;
            }
            (Fixed(VmDeviceKind::Keyboard), at @ (0x100 | 0x101)) => {
                self.keyboard_select[at as usize % 2] = value as u8
            }
            _ => {}
        }
    }

    /// Turns the notifications of the card's transmit queue off, and has every call of `process` look at the card.
    pub(crate) fn start_polling(&mut self, memory: &mut GuestMemory) {
        self.card.is_polled = true;
        let transport = self.transport(VmDeviceKind::Network);
        transport.set_notification(network_card::SEND, memory, false);
    }

    pub(crate) fn stop_polling(&mut self, memory: &mut GuestMemory) {
        self.card.is_polled = false;
        let transport = self.transport(VmDeviceKind::Network);
        transport.set_notification(network_card::SEND, memory, true);
        // The guest may have queued a frame before it saw that change.
        self.has_work = true;
    }

    /// Does a bounded amount of the work that does not need the control loop.
    pub fn process(&mut self, memory: &mut GuestMemory) {
        if self.needs_service {
            // Turn notifications off: the control loop is about to serve the disks and will see new requests.
            for disk in DISKS {
                self.transport(disk).set_notification(0, memory, false);
            }
            for disk in self.slots.values() {
                disk.transport.set_notification(0, memory, false);
            }
        }
        if self.has_work || self.card.is_polled {
            let before = (self.card.sent.len(), self.card.can_receive());
            let transport = &mut self.transports[VmDeviceKind::Network as usize];
            let card_has_work = self.card.process(transport, memory);
            let transport = &mut self.transports[VmDeviceKind::Balloon as usize];
            let balloon_has_work = self.balloon.process_request(transport, memory);
            self.has_work = card_has_work || balloon_has_work;
            if before != (self.card.sent.len(), self.card.can_receive()) {
                self.needs_service = true;
            }
        }
    }
}

fn bytes_of(words: &[u32]) -> alloc::vec::Vec<u8> {
    words.iter().flat_map(|word| word.to_le_bytes()).collect()
}

fn words_of(bytes: &[u8]) -> impl Iterator<Item = u32> {
    bytes
        .as_chunks()
        .0
        .iter()
        .map(|word| u32::from_le_bytes(*word))
}

#[cfg(test)]
mod tests;
