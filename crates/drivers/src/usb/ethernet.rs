//! Ethernet adapters of the communications class (CDC 1.2): ECM and NCM.
//!
//! ECM 1.2 carries one frame in each transfer, and NCM 1.0 a block of frames. Frames are copied, so the controller
//! never has the address of a network port's buffer, and an adapter can leave at any time.

use super::descriptors::{self, Endpoint, Interface};
use super::device::{BUFFER_AT, Pipe, UsbDevice, UsbRequest};
use super::ncm::{self, NtbParameters, SEND_BYTES_MAX};
use crate::controller::card::{NicRings, PendingCard, RECEIVE_BYTES, TcpOffload};
use crate::controller::unit::Unit;
use crate::controller::{
    Error, Host, MODEL_ONLY, Result, Task, try_join_all, wait_until, with_events,
};
use crate::virtio::transport::ProtocolError;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::rc::Rc;
use alloc::vec;
use alloc::vec::Vec;
use core::cell::{Cell, RefCell};
use rayos_base::digest::parse_hex;
use rayos_base::limits::NETWORK_RECEIVE_FRAMES_MAX;
use rayos_base::time::Duration;
use rayos_platform::memory::SharedMemory;

// Subclasses of the control interface.
pub(super) const ECM: u8 = 0x06;
pub(super) const NCM: u8 = 0x0d;

const SET_INTERFACE: [u8; 2] = [0x01, 0x0b];
const GET_NTB_PARAMETERS: [u8; 2] = [0xa1, 0x80];
const SET_PACKET_FILTER: [u8; 2] = [0x21, 0x43];
/// Directed, broadcast, all multicast, and promiscuous, because tenants have their own addresses (ECM, 6.2.4).
const RECEIVE_ALL: u16 = 0xf;
const NETWORK_CONNECTION: u16 = u16::from_le_bytes([0xa1, 0x00]);

/// Larger than a jumbo frame, so that the rest of one is never taken for another frame.
const ECM_RECEIVE_BYTES: usize = 16 << 10;
/// Shorter than the timeout of the network port, which would reset the whole controller.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);

/// What an adapter shares with its network port.
#[derive(Default)]
struct Queues {
    /// A damaged frame is empty.
    received: RefCell<VecDeque<Vec<u8>>>,
    sending: RefCell<VecDeque<Vec<u8>>>,
    is_link_up: Cell<bool>,
}

/// The network port's end of the queues, with the number of frames that it has taken and added.
struct Rings {
    queues: Rc<Queues>,
    taken: usize,
    added: usize,
}

struct Adapter<'a> {
    device: &'a UsbDevice<'a>,
    ncm: Option<NtbParameters>,
    /// `SEND_BYTES_MAX` bytes to send from, and then the receive buffer.
    memory: SharedMemory,
    queues: Rc<Queues>,
}

pub(crate) async fn run(
    device: &UsbDevice<'_>,
    unit: &Unit,
    control: &Interface,
    interfaces: &[Interface],
) -> Result {
    // The default setting of the data interface has no endpoints.
    let is_data =
        |it: &&Interface| Some(it.number) == control.subordinate && !it.endpoints.is_empty();
    let data = interfaces
        .iter()
        .find(is_data)
        .ok_or(Error::Lacks("a data interface"))?;
    let endpoints = [
        data.endpoint(Endpoint::BULK_IN)?,
        data.endpoint(Endpoint::BULK_OUT)?,
        control.endpoint(Endpoint::INTERRUPT_IN)?,
    ];
    let address = read_address(device, control).await?;
    let mut ncm = None;
    if control.class[1] == NCM {
        let request = UsbRequest(GET_NTB_PARAMETERS, 0, control.number.into());
        let mut bytes = [0; 28];
        device.request(request, &mut bytes).await?;
        ncm = Some(NtbParameters::parse(&bytes)?);
        unit.info.borrow_mut().reason = MODEL_ONLY.into();
    }
    let [input, output, notifications] = device.open_pipes(endpoints).await?;
    let select = UsbRequest(SET_INTERFACE, data.setting.into(), data.number.into());
    device.request(select, &mut []).await?;
    // An adapter without a filter stalls this request.
    let filter = UsbRequest(SET_PACKET_FILTER, RECEIVE_ALL, control.number.into());
    device.try_request(filter, &mut []).await?;

    // No short packet follows a block of the largest size, so a transfer must not ask for more (NCM, 3.2.1).
    let receive_bytes = ncm
        .as_ref()
        .map_or(ECM_RECEIVE_BYTES, |it| it.receive_bytes);
    let adapter = Adapter {
        device,
        ncm,
        memory: device.allocate(SEND_BYTES_MAX + receive_bytes)?,
        queues: Rc::default(),
    };
    let rings = Rings {
        queues: adapter.queues.clone(),
        taken: 0,
        added: 0,
    };
    unit.card
        .set(Some(PendingCard::new(Box::new(rings), address)?));
    unit.set_driven();
    device.host().has_changes.set(true);
    // NCM must announce its link (7.1), but some ECM adapters report only changes.
    adapter.set_link(adapter.ncm.is_none());
    let tasks: Vec<Task<'_>> = vec![
        Box::pin(device.fail_on_error(adapter.receive(&input, receive_bytes))),
        Box::pin(device.fail_on_error(adapter.send(&output, endpoints[1].packet_bytes.into()))),
        Box::pin(device.fail_on_error(adapter.listen(&notifications, endpoints[2].packet_bytes))),
    ];
    try_join_all(tasks).await?;
    Err(device.failure.get().unwrap_or(Error::Gone))
}

/// Reads the MAC address, which is a string of twelve hex digits (ECM, 5.4). Returns 0 for any other string.
async fn read_address(device: &UsbDevice<'_>, control: &Interface) -> Result<u64> {
    let text = descriptors::read_string(device, control.address_string).await?;
    let mut bytes = [0; 8];
    let is_valid = text.len() == 12 && parse_hex(&text, &mut bytes).is_some();
    Ok(if is_valid {
        u64::from_le_bytes(bytes)
    } else {
        0
    })
}

impl Adapter<'_> {
    async fn receive(&self, pipe: &Pipe, bytes_max: usize) -> Result {
        let device = self.device;
        let queue = &self.queues.received;
        let buffer = (
            self.memory.device_address() + SEND_BYTES_MAX as u64,
            bytes_max as u32,
        );
        let mut block = Vec::new();

        loop {
            wait_until(|| queue.borrow().len() < NETWORK_RECEIVE_FRAMES_MAX || device.is_gone())
                .await;
            let Some(bytes @ 1..) = device.transfer(pipe, buffer, None).await? else {
                continue;
            };
            block.resize(bytes as usize, 0);
            self.memory.read_bytes(SEND_BYTES_MAX, &mut block);

            let push = |frame: &[u8]| {
                let frame = if frame.len() <= RECEIVE_BYTES {
                    frame
                } else {
                    &[]
                };
                queue.borrow_mut().push_back(frame.into());
            };
            if self.ncm.is_none() {
                push(&block);
            } else if let Some(frames) = ncm::unpack(&block) {
                frames.into_iter().for_each(push);
            } else {
                push(&[]);
            }
        }
    }

    async fn send(&self, pipe: &Pipe, packet_bytes: usize) -> Result {
        let device = self.device;
        let host = self.device.host();
        let queue = &self.queues.sending;
        let address = self.memory.device_address();
        let mut sequence = 0;

        while !device.is_gone() {
            wait_until(|| !queue.borrow().is_empty() || device.is_gone()).await;
            let block = match &self.ncm {
                Some(ncm) => ncm.pack(&mut queue.borrow_mut(), sequence, packet_bytes),
                None => queue.borrow_mut().pop_front(),
            };
            let Some(block) = block else { continue };
            sequence = sequence.wrapping_add(1);
            self.memory.write_bytes(0, &block);

            let mut start = host.now.get();
            let watchdog = || {
                // An adapter may hold a frame back for as long as it has no link.
                if !self.queues.is_link_up.get() || device.is_complete(pipe) {
                    start = host.now.get();
                } else if host.now.get().since(start) >= SEND_TIMEOUT {
                    device.fail(
                        ProtocolError::Timeout {
                            name: "transmission",
                        }
                        .into(),
                    );
                }
                Ok(())
            };

            let transfer = async {
                device
                    .transfer(pipe, (address, block.len() as u32), None)
                    .await?;
                // Only a short packet ends a frame (ECM, 3.3.1).
                if block.len().is_multiple_of(packet_bytes) {
                    device.transfer_trb(pipe, (address, 0), None).await?;
                }
                Ok(())
            };
            with_events(watchdog, transfer).await?;
        }
        Err(Error::Gone)
    }

    /// Follows the notifications about the link (CDC, 6.3.1), and ignores those about its speed.
    async fn listen(&self, pipe: &Pipe, packet_bytes: u16) -> Result {
        let device = self.device;
        let buffer = self.device.buffer(packet_bytes.max(8).into());
        loop {
            if let Some(8..) = device.transfer(pipe, buffer, None).await?
                && device.memory.read_u16(BUFFER_AT) == NETWORK_CONNECTION
            {
                self.set_link(device.memory.read_u16(BUFFER_AT + 2) != 0);
            }
        }
    }

    fn set_link(&self, is_up: bool) {
        if self.queues.is_link_up.replace(is_up) != is_up {
            self.device.host().has_changes.set(true);
        }
    }
}

/// Leaves the network port without a link, and lets it reclaim the frames that were not sent.
impl Drop for Adapter<'_> {
    fn drop(&mut self) {
        self.set_link(false);
        self.queues.sending.take();
    }
}

impl NicRings for Rings {
    fn has_offloads(&self) -> bool {
        false
    }

    fn receive_buffers_max(&self) -> usize {
        NETWORK_RECEIVE_FRAMES_MAX
    }

    fn is_link_up(&self, _: &Host) -> bool {
        self.queues.is_link_up.get()
    }

    fn add_buffer(&self, _: usize, _: u64) {}

    /// Resumes reception if the queue was full.
    fn publish_buffers(&self, host: &Host, _: usize) {
        host.wake();
    }

    fn received(&mut self, at: usize) -> Result<Option<usize>> {
        Ok(self
            .queues
            .received
            .borrow()
            .get(at - self.taken)
            .map(Vec::len))
    }

    fn copy_received(&mut self, buffer: &mut [u8]) {
        let frame = self
            .queues
            .received
            .borrow_mut()
            .pop_front()
            .unwrap_or_default();
        buffer[..frame.len()].copy_from_slice(&frame);
        self.taken += 1;
    }

    fn add_frame(&mut self, at: usize, (_, frame): (u64, &[u8]), _: Option<TcpOffload>) -> usize {
        self.queues.sending.borrow_mut().push_back(frame.into());
        self.added = at + 1;
        self.added
    }

    fn publish_frames(&self, host: &Host, _: usize) {
        host.wake();
    }

    fn is_sent(&mut self, end: usize) -> Result<bool> {
        Ok(end + self.queues.sending.borrow().len() <= self.added)
    }
}
