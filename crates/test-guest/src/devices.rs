//! Uses the machine's devices through the crate `virtio-drivers`.

use crate::arch::{self, Direct, transport};
use crate::network::Network;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::Ipv4Addr;
use virtio_drivers::device::blk::{SECTOR_SIZE, VirtIOBlk};
use virtio_drivers::device::common::Feature;
use virtio_drivers::device::{
    console::VirtIOConsole, gpu::VirtIOGpu, input::VirtIOInput, rng::VirtIORng,
};
use virtio_drivers::queue::VirtQueue;
use virtio_drivers::transport::{Transport, mmio::MmioTransport};
use virtio_drivers::{Error, PAGE_SIZE, Result};

pub type Registers = MmioTransport<'static>;

/// The MMIO slot of each device.
pub const NETWORK: usize = 0;
pub const DISK: usize = 1;
pub const CONSOLE: usize = 2;
pub const ENTROPY: usize = 3;
pub const BALLOON: usize = 4;
pub const GPU: usize = 5;
pub const KEYBOARD: usize = 6;

const CHUNK_BYTES: usize = 64 << 10;
/// Pages reserved for this program, which are never given to the balloon.
const OWN_PAGES: u32 = 2048;

pub struct Devices {
    network: Option<Network>,
    disk: Option<VirtIOBlk<Direct, Registers>>,
    gpu: Option<VirtIOGpu<Direct, Registers>>,
    keyboard: Option<VirtIOInput<Direct, Registers>>,
    balloon: Option<Balloon>,
}

fn present<T>(device: Option<T>) -> Result<T> {
    device.ok_or(Error::Unsupported)
}

impl Devices {
    pub fn new(subnet: Option<Ipv4Addr>, memory_bytes: usize) -> Self {
        Self {
            network: Network::new(subnet),
            disk: transport(DISK).and_then(|it| VirtIOBlk::new(it).ok()),
            gpu: None,
            keyboard: transport(KEYBOARD).and_then(|it| VirtIOInput::new(it).ok()),
            balloon: Balloon::new((memory_bytes / PAGE_SIZE) as u32).ok(),
        }
    }

    /// Handles pending device events, and returns the time at which it should be called again.
    pub fn serve(&mut self) -> Option<u64> {
        if let Some(keyboard) = &mut self.keyboard {
            keyboard.ack_interrupt();
            while let Some(event) = keyboard.pop_pending_event() {
                if event.value == 1 {
                    say!("key {}", event.code);
                }
            }
        }
        if let Some(Err(error)) = self.balloon.as_mut().map(Balloon::follow) {
            say!("balloon: {error:?}");
        }
        if let Some(old) = self.network.take_if(Network::has_new_card) {
            self.network = old.restart();
        }
        self.network.as_mut()?.serve()
    }

    /// Fills a chunk of the disk with a number.
    pub fn write(&mut self, chunk: u64, number: u64) -> Result {
        let disk = present(self.disk.as_mut())?;
        disk.write_blocks(
            chunk as usize * CHUNK_BYTES / SECTOR_SIZE,
            &number.to_le_bytes().repeat(CHUNK_BYTES / 8),
        )
    }

    pub fn read(&mut self, chunk: u64) -> Result<u64> {
        let mut words = [[0; 8]; PAGE_SIZE / 8];
        present(self.disk.as_mut())?.read_blocks(
            chunk as usize * CHUNK_BYTES / SECTOR_SIZE,
            words.as_flattened_mut(),
        )?;
        words
            .iter()
            .all(|word| *word == words[0])
            .then_some(u64::from_le_bytes(words[0]))
            .ok_or(Error::IoError)
    }

    pub fn check_sectors(&mut self, rounds: usize) -> Result<usize> {
        self.disk = None;
        let right = crate::sectors::check(rounds);
        self.disk = Some(VirtIOBlk::new(present(transport(DISK))?)?);
        right
    }

    pub fn send(&mut self) -> Result {
        present(self.network.as_mut())?.broadcast()
    }

    pub fn random(&self) -> Result<u64> {
        let mut bytes = [0; 8];
        VirtIORng::<Direct, _>::new(present(transport(ENTROPY))?)?.request_entropy(&mut bytes)?;
        Ok(u64::from_le_bytes(bytes))
    }

    /// Fills the screen with a colour.
    pub fn draw(&mut self, colour: u32) -> Result {
        self.gpu = None;
        let gpu = self.gpu.insert(VirtIOGpu::new(present(transport(GPU))?)?);
        gpu.setup_framebuffer()?
            .as_chunks_mut()
            .0
            .fill(colour.to_le_bytes());
        gpu.flush()
    }

    /// Prompts for a line on the virtio console and returns it.
    pub fn ask(&self) -> Result<String> {
        let mut console = VirtIOConsole::<Direct, _>::new(present(transport(CONSOLE))?)?;
        let mut line = String::new();
        console.send_bytes(b"type a line\r\n")?;
        loop {
            console.ack_interrupt()?;
            match console.recv(true)? {
                Some(b'\r') => return Ok(line),
                Some(key) => line.push(key.into()),
                None => arch::sleep(None),
            }
        }
    }
}

/// A balloon driver that returns the highest pages of memory to the host.
struct Balloon {
    registers: Registers,
    queues: [VirtQueue<Direct, 4>; 2],
    pages: u32,
    kept: u32,
}

impl Balloon {
    fn new(pages: u32) -> Result<Self> {
        let mut registers = present(transport(BALLOON))?;
        registers.begin_init(Feature::VERSION_1);
        let mut queue = |index| VirtQueue::new(&mut registers, index, false, false, false);
        let queues = [queue(0)?, queue(1)?];
        registers.finish_init();
        Ok(Self {
            registers,
            queues,
            pages,
            kept: pages,
        })
    }

    fn follow(&mut self) -> Result {
        if self.registers.ack_interrupt().is_empty() {
            return Ok(());
        }
        let target = self
            .pages
            .saturating_sub(self.registers.read_config_space(0)?)
            .max(OWN_PAGES);
        let numbers: Vec<u8> = (target.min(self.kept)..target.max(self.kept))
            .flat_map(u32::to_le_bytes)
            .collect();
        for part in numbers.chunks(1024) {
            self.queues[usize::from(target > self.kept)].add_notify_wait_pop(
                &[part],
                &mut [],
                &mut self.registers,
            )?;
        }
        self.kept = target;
        Ok(())
    }
}
