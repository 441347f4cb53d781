//! Outgoing TCP connections, by WasmEdge's socket extension of preview 1.
//!
//! These functions only record requests; the kernel handles them between slices.

use crate::connections::{DialState, HostLookup, WasiConnection};
use crate::context::{WasiContext, WasiResult, WasiStop};
use crate::descriptor::{DescriptorTarget, FdFlags, FileDescriptor};
use crate::errno::Errno;
use crate::guest::HostCall;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr};
use rayos_socket::packet::Endpoint;

const INET4: u32 = 1;
const INET6: u32 = 2;
const STREAM: u32 = 2;
/// Socket options, as `(level, name)`.
const OPTION_TYPE: (u32, u32) = (0, 1);
const OPTION_ERROR: (u32, u32) = (0, 2);
const HOST_BYTES_MAX: u32 = 256;

pub(crate) fn sock_open(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    if !matches!((call.int(0), call.int(1)), (INET4 | INET6, STREAM)) {
        return Err(Errno::NotSupported.into());
    }
    let slot = wasi
        .connections
        .open_unconnected()
        .ok_or(Errno::TooManyOpen)?;
    let descriptor = FileDescriptor::new(DescriptorTarget::Connection(slot), FdFlags::empty());
    let added = wasi.descriptors.add(descriptor);
    let number = added.inspect_err(|_| wasi.connections.remove(slot))?;
    Ok(call.write_u32(call.int(2), number)?)
}

pub(crate) fn socket(
    wasi: &mut WasiContext,
    fd: u32,
) -> Result<(usize, &mut WasiConnection), Errno> {
    match wasi.descriptors.get(fd)?.target {
        DescriptorTarget::Connection(slot) => Ok((slot, wasi.connections.get(slot)?)),
        _ => Err(Errno::NotSocket),
    }
}

pub(crate) fn sock_connect(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    let flags = wasi.descriptors.get(call.int(0))?.flags;
    let (slot, connection) = socket(wasi, call.int(0))?;
    match connection.dial {
        DialState::Done | DialState::Refused => return Ok(connection.error.map_or(Ok(()), Err)?),
        DialState::Requested | DialState::Connecting => {}
        DialState::Unconnected => {
            let at = call.int(1);
            let bytes = call.bytes(call.read_u32(at)?, call.read_u32(at.saturating_add(4))?)?;
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            let address = v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
            let to = Endpoint {
                address: address.map_err(|_| Errno::Invalid)?,
                port: u16::try_from(call.int(2)).map_err(|_| Errno::Invalid)?,
            };
            (connection.dial, connection.is_outgoing) = (DialState::Requested, true);
            wasi.connections.dialed.push_back((slot, to));
        }
    }
    Err(match flags.contains(FdFlags::NON_BLOCKING) {
        true => Errno::InProgress.into(),
        false => WasiStop::Blocked(None),
    })
}

pub(crate) fn sock_getsockopt(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    let (_, connection) = socket(wasi, call.int(0))?;
    let value = match (call.int(1), call.int(2)) {
        OPTION_TYPE => STREAM,
        OPTION_ERROR => connection.error.map_or(0, |errno| errno as u32),
        _ => return Err(Errno::NotSupported.into()),
    };
    call.write_u32(call.int(3), value)?;
    Ok(call.write_u32(call.int(4), 4)?)
}

/// Writes one address into the first entry of a list that the program has allocated.
pub(crate) fn sock_getaddrinfo(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    if call.int(1).max(call.int(3)) > HOST_BYTES_MAX || call.int(6) == 0 {
        return Err(Errno::Invalid.into());
    }
    let host = call.str_argument(0)?.trim_end_matches('\0');
    let port: u16 = match call.str_argument(2)?.trim_end_matches('\0') {
        "http" => 80,
        "https" => 443,
        number => number.parse().unwrap_or(0),
    };
    let (family, octets) = match resolve(wasi, host)? {
        IpAddr::V4(address) => (INET4 as u8, Vec::from(address.octets())),
        IpAddr::V6(address) => (INET6 as u8, Vec::from(address.octets())),
    };
    let data = [&port.to_be_bytes()[..], &octets].concat();
    // An entry starts with its flags. The family is at offset 2, the type at 3, the address length at 8 and the address
    // pointer at 12.
    let entry = call.read_u32(call.int(5))?;
    call.write_bytes(entry.saturating_add(2), &[family, STREAM as u8])?;
    call.write_u32(entry.saturating_add(8), data.len() as u32)?;
    // An address starts with its family. The data length is at offset 4 and the data pointer at 8.
    let address = call.read_u32(entry.saturating_add(12))?;
    call.write_bytes(address, &[family])?;
    call.write_u32(address.saturating_add(4), data.len() as u32)?;
    call.write_bytes(call.read_u32(address.saturating_add(8))?, &data)?;
    Ok(call.write_u32(call.int(7), 1)?)
}

fn resolve(wasi: &mut WasiContext, host: &str) -> Result<IpAddr, WasiStop> {
    let host = host.to_ascii_lowercase();
    let local = (host == "localhost").then_some(Ipv4Addr::LOCALHOST.into());
    if let Some(address) = host.parse().ok().or(local) {
        return Ok(address);
    }
    let lookup = &mut wasi.connections.lookup;
    if let HostLookup::Done(requested, address) = core::mem::take(lookup)
        && requested == host
    {
        return Ok(address.ok_or(Errno::NoEntry)?);
    }
    *lookup = HostLookup::Requested(host);
    Err(WasiStop::Blocked(None))
}
