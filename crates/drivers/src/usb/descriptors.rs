//! Reads and validates USB descriptors (USB 2.0, 9.6).

use super::device::{Speed, UsbDevice, UsbRequest};
use crate::controller::{Error, PAGE_BYTES, Result, invalid, sanitize_string};
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

const DEVICE: u8 = 1;
const CONFIGURATION: u8 = 2;
const STRING: u8 = 3;
const INTERFACE: u8 = 4;
const ENDPOINT: u8 = 5;
/// A functional descriptor of the communications class, and two of its subtypes (CDC 1.2, 5.2.3).
const FUNCTIONAL: u8 = 0x24;
const UNION: u8 = 0x06;
const ETHERNET: u8 = 0x0f;
const COMPANION: u8 = 48;
const ENGLISH: u16 = 0x0409;
/// The number of configurations that are searched for a supported interface.
const CONFIGURATIONS_MAX: u8 = 8;

pub struct Identity {
    /// The vendor ID and the product ID.
    pub id: (u16, u16),
    pub product: String,
    pub serial: String,
    pub configurations: u8,
}

/// One alternate setting of an interface.
#[derive(Default)]
pub struct Interface {
    pub number: u8,
    /// The class, subclass and protocol codes.
    pub class: [u8; 3],
    pub setting: u8,
    pub endpoints: Vec<Endpoint>,
    /// The number of a communications interface's data interface.
    pub subordinate: Option<u8>,
    /// The index of the string with a communications interface's MAC address.
    pub address_string: u8,
}

#[derive(Clone, Copy)]
pub struct Endpoint {
    pub address: u8,
    /// Transfer type and direction, encoded as the xHCI endpoint type.
    pub kind: u8,
    pub packet_bytes: u16,
    pub interval: u8,
    pub burst: u8,
}

impl Endpoint {
    pub(crate) const BULK_OUT: u8 = 2;
    pub(crate) const BULK_IN: u8 = 6;
    pub(crate) const INTERRUPT_IN: u8 = 7;
}

impl Interface {
    pub(crate) fn endpoint(&self, kind: u8) -> Result<Endpoint> {
        match self.endpoints.iter().find(|it| it.kind == kind) {
            None => Err(Error::Lacks("an endpoint that its class requires")),
            Some(it) if !(1..16).contains(&(it.address & 0x7f)) => {
                invalid("endpoint address", it.address)
            }
            Some(it) if !(1..=1024).contains(&it.packet_bytes) => {
                invalid("packet size", it.packet_bytes)
            }
            Some(it) if it.burst > 15 => invalid("burst size", it.burst),
            Some(it) => Ok(*it),
        }
    }
}

const fn request(kind: u8, index: u8, language: u16) -> UsbRequest {
    UsbRequest([0x80, 6], u16::from_le_bytes([index, kind]), language)
}

async fn read(device: &UsbDevice<'_>, kind: u8, index: u8, bytes: &mut [u8]) -> Result {
    device.request(request(kind, index, 0), bytes).await?;
    if bytes[1] == kind {
        Ok(())
    } else {
        invalid("descriptor type", bytes[1])
    }
}

pub(crate) async fn read_identity(device: &UsbDevice<'_>) -> Result<Identity> {
    let mut bytes = [0; 18];
    // Only full-speed devices choose their control packet size. Read 8 bytes to learn it, as they fit in a packet of
    // any size.
    if device.speed == Speed::FULL {
        read(device, DEVICE, 0, &mut bytes[..8]).await?;
        match bytes[7] {
            size @ (8 | 16 | 32 | 64) => device.set_control_packet(size).await?,
            size => return invalid("packet size", size),
        }
    }
    read(device, DEVICE, 0, &mut bytes).await?;
    let word = |at: usize| u16::from_le_bytes([bytes[at], bytes[at + 1]]);
    Ok(Identity {
        id: (word(8), word(10)),
        product: read_string(device, bytes[15]).await?,
        serial: read_string(device, bytes[16]).await?,
        configurations: bytes[17].min(CONFIGURATIONS_MAX),
    })
}

/// Reads a string descriptor. Returns an empty string if the device has none.
pub(crate) async fn read_string(device: &UsbDevice<'_>, index: u8) -> Result<String> {
    let mut bytes = [0; 255];
    if index != 0 {
        device
            .try_request(request(STRING, index, ENGLISH), &mut bytes)
            .await?;
    }
    let letters = bytes[..bytes[0].into()].as_chunks::<2>().0.iter().skip(1);
    Ok(sanitize_string(
        letters.map(|it| if it[1] == 0 { it[0] } else { b'?' }),
    ))
}

/// Reads a configuration, and returns its number and its interfaces.
pub(crate) async fn read_configuration(
    device: &UsbDevice<'_>,
    index: u8,
) -> Result<(u8, Vec<Interface>)> {
    let mut head = [0; 9];
    read(device, CONFIGURATION, index, &mut head).await?;
    let total = usize::from(u16::from_le_bytes([head[2], head[3]]));
    if total < head.len() {
        return invalid("configuration length", total as u64);
    }
    let mut bytes = vec![0; total.min(PAGE_BYTES)];
    read(device, CONFIGURATION, index, &mut bytes).await?;
    Ok((head[5], parse_interfaces(&bytes)?))
}

/// Parses the interfaces from the descriptors of a configuration.
pub fn parse_interfaces(mut rest: &[u8]) -> Result<Vec<Interface>> {
    let mut interfaces = Vec::<Interface>::new();
    // A truncated final descriptor is ignored.
    while let Some((descriptor, tail)) = rest
        .first()
        .and_then(|it| rest.split_at_checked((*it).into()))
    {
        rest = tail;
        match (descriptor, interfaces.last_mut()) {
            (
                &[
                    _,
                    INTERFACE,
                    number,
                    setting,
                    _,
                    class,
                    subclass,
                    protocol,
                    ..,
                ],
                _,
            ) => interfaces.push(Interface {
                number,
                class: [class, subclass, protocol],
                setting,
                ..Interface::default()
            }),
            (&[_, ENDPOINT, address, attributes, low, high, interval, ..], Some(last)) => {
                last.endpoints.push(Endpoint {
                    address,
                    kind: address >> 7 << 2 | attributes & 3,
                    packet_bytes: u16::from_le_bytes([low, high & 7]),
                    interval,
                    burst: 0,
                })
            }
            (&[_, COMPANION, burst, ..], Some(last)) => last
                .endpoints
                .last_mut()
                .into_iter()
                .for_each(|it| it.burst = burst),
            (&[_, FUNCTIONAL, UNION, _, data, ..], Some(last)) => last.subordinate = Some(data),
            (&[_, FUNCTIONAL, ETHERNET, string, ..], Some(last)) => last.address_string = string,
            ([] | [_] | [_, INTERFACE, ..], _) | ([_, ENDPOINT, ..], Some(_)) => {
                return invalid("descriptor length", descriptor.len() as u64);
            }
            _ => {}
        }
    }
    Ok(interfaces)
}
