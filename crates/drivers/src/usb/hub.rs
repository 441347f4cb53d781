//! Hubs of USB 1 and 2 (USB 2.0, 11.23 and 11.24).

use super::descriptors::{Endpoint, Interface};
use super::device::{BUFFER_AT, Pipe, UsbDevice, UsbRequest};
use super::port::UsbPort;
use crate::controller::unit::Unit;
use crate::controller::{Error, Result, Task, invalid, try_join_all};
use alloc::boxed::Box;
use alloc::vec::Vec;

/// The maximum number of ports per hub. An xHCI route string has only four bits for each port number.
const PORTS_MAX: u8 = 15;
const DEPTH_MAX: usize = 5;

const SET: [u8; 2] = [0x23, 3];
const CLEAR: [u8; 2] = [0x23, 1];
const ENABLE: u16 = 1;
const RESET: u16 = 4;
const POWER: u16 = 8;
/// The first of a port's five change flags. The same number serves as a flag's feature selector and as its bit in the
/// port status.
const CONNECTION_CHANGED: u16 = 16;

pub(crate) async fn run(hub: &UsbDevice<'_>, unit: &Unit, interface: &Interface) -> Result {
    if unit.path.len() > DEPTH_MAX {
        return Err(Error::Lacks("a place among the first five hubs of a chain"));
    }

    let mut descriptor = [0; 7];
    hub.request(UsbRequest([0xa0, 6], 0x2900, 0), &mut descriptor)
        .await?;
    let [_, _, count, features, _, power_time, _] = descriptor;
    if !(1..=PORTS_MAX).contains(&count) {
        return invalid("number of ports", count);
    }

    hub.set_hub(count, features >> 5 & 3);
    let endpoint = interface.endpoint(Endpoint::INTERRUPT_IN)?;
    let [pipe] = hub.open_pipes([endpoint]).await?;

    for number in 1..=count {
        hub.request(UsbRequest(SET, POWER, number.into()), &mut [])
            .await?;
    }

    // The descriptor gives the time until the ports have power in units of 2 ms.
    hub.host().sleep(2 * u64::from(power_time) + 100).await;
    for number in 1..=count {
        take_changes(hub, number).await?;
    }

    unit.set_driven();
    let ports: Vec<_> = (1..=count)
        .map(|it| UsbPort::new(hub.port.xhci, Some(hub), it))
        .collect();
    let mut tasks: Vec<_> = ports
        .iter()
        .map(|port| Box::pin(port.run()) as Task<'_>)
        .collect();

    let listen = listen(hub, &pipe, endpoint.packet_bytes, &ports);
    tasks.push(Box::pin(hub.fail_on_error(listen)));
    try_join_all(tasks).await?;
    Err(hub.failure.get().unwrap_or(Error::Gone))
}

async fn listen(hub: &UsbDevice<'_>, pipe: &Pipe, bytes: u16, ports: &[UsbPort<'_>]) -> Result {
    loop {
        hub.memory.write_u16(BUFFER_AT, 0);
        hub.transfer(pipe, hub.buffer(bytes.into()), None).await?;
        let changed = hub.memory.read_u16(BUFFER_AT);
        // The hub keeps reporting changes to its own power supply until they are cleared.
        for feature in (0..2).filter(|_| changed & 1 != 0) {
            hub.try_request(UsbRequest([0x20, 1], feature, 0), &mut [])
                .await?;
        }
        for port in ports.iter().filter(|port| changed & 1 << port.number != 0) {
            if take_changes(hub, port.number).await? {
                port.has_changed.set(true);
                hub.host().wake();
            }
        }
    }
}

/// Clears the change flags of a port. Returns whether its connection has changed.
async fn take_changes(hub: &UsbDevice<'_>, port: u8) -> Result<bool> {
    let status = port_status(hub, port).await?;
    for change in (CONNECTION_CHANGED..CONNECTION_CHANGED + 5).filter(|it| status & 1 << it != 0) {
        hub.request(UsbRequest(CLEAR, change, port.into()), &mut [])
            .await?;
    }
    Ok(status & 1 << CONNECTION_CHANGED != 0)
}

pub(crate) async fn port_status(hub: &UsbDevice<'_>, port: u8) -> Result<u32> {
    let mut status = [0; 4];
    hub.request(UsbRequest([0xa3, 0], 0, port.into()), &mut status)
        .await?;
    Ok(u32::from_le_bytes(status))
}

pub(crate) async fn reset_port(hub: &UsbDevice<'_>, port: u8) -> Result {
    hub.request(UsbRequest(SET, RESET, port.into()), &mut [])
        .await
}

pub(crate) async fn disable_port(hub: &UsbDevice<'_>, port: u8) -> Result {
    hub.request(UsbRequest(CLEAR, ENABLE, port.into()), &mut [])
        .await
}
