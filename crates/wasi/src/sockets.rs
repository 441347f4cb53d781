//! TCP connections, and WasmEdge's socket extension of preview 1.
//!
//! These functions only record requests; the kernel handles them between slices.

use crate::connections::{DialState, WasiConnection};
use crate::context::{WasiContext, WasiResult, WasiStop};
use crate::descriptor::{DescriptorTarget, FdFlags, FileDescriptor};
use crate::errno::Errno;
use crate::guest::{GuestMemory, GuestSlice};
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr};
use rayos_socket::packet::Endpoint;

const INET4: u32 = 1;
const INET6: u32 = 2;
const STREAM: u32 = 2;
/// Socket options, as `(level, name)`.
const OPTION_TYPE: (u32, u32) = (0, 1);
const OPTION_ERROR: (u32, u32) = (0, 2);
pub(crate) const HOST_BYTES_MAX: u32 = 256;

impl WasiContext {
    pub(crate) fn resolve(&mut self, host: &str) -> WasiResult<IpAddr> {
        if host.len() > HOST_BYTES_MAX as usize {
            return Err(Errno::Invalid.into());
        }
        let host = host.to_ascii_lowercase();
        let local = (host == "localhost").then_some(Ipv4Addr::LOCALHOST.into());
        if let Some(address) = host.parse().ok().or(local) {
            return Ok(address);
        }
        self.connections.look_up(host, self.now())
    }

    pub(crate) fn open_socket(&mut self) -> Result<u32, Errno> {
        let slot = self.connections.open_unconnected();
        let slot = slot.ok_or(Errno::TooManyOpen)?;
        let added = self.add_socket(slot);
        added.inspect_err(|_| self.connections.remove(slot))
    }

    /// Starts to connect on the first call, and blocks until the attempt has succeeded or failed.
    pub(crate) fn connect(&mut self, fd: u32, to: Endpoint) -> WasiResult {
        let slot = self.slot(fd)?;
        let connection = self.connections.get(slot)?;
        if connection.dial == DialState::Unconnected {
            connection.dial = DialState::Requested;
            connection.is_outgoing = true;
            self.connections.dialed.push_back((slot, to));
        }
        self.finish_connect(fd)
    }

    pub(crate) fn finish_connect(&mut self, fd: u32) -> WasiResult {
        let connection = self.connection(fd)?;
        match connection.dial {
            DialState::Done | DialState::Refused => Ok(connection.error.map_or(Ok(()), Err)?),
            _ => Err(WasiStop::Blocked(None)),
        }
    }

    /// Returns a descriptor for the oldest client that waits at a port.
    pub(crate) fn accept(&mut self, port_index: usize) -> WasiResult<u32> {
        let slot = self.connections.waiting[port_index].front();
        let fd = self.add_socket(*slot.ok_or(WasiStop::Blocked(None))?)?;
        self.connections.waiting[port_index].pop_front();
        Ok(fd)
    }

    pub(crate) fn connection(&mut self, fd: u32) -> Result<&mut WasiConnection, Errno> {
        self.connections.get(self.slot(fd)?)
    }

    fn slot(&self, fd: u32) -> Result<usize, Errno> {
        match self.descriptors.get(fd)?.target {
            DescriptorTarget::Connection(slot) => Ok(slot),
            _ => Err(Errno::NotSocket),
        }
    }

    fn add_socket(&mut self, slot: usize) -> Result<u32, Errno> {
        let descriptor = FileDescriptor::new(DescriptorTarget::Connection(slot), FdFlags::empty());
        self.descriptors.add(descriptor)
    }
}

pub(crate) fn sock_open(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    family: u32,
    socket_type: u32,
    fd_out: u32,
) -> WasiResult {
    if !matches!((family, socket_type), (INET4 | INET6, STREAM)) {
        return Err(Errno::NotSupported.into());
    }
    Ok(memory.write_u32(fd_out, wasi.open_socket()?)?)
}

pub(crate) fn sock_connect(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    fd: u32,
    address: u32,
    port: u32,
) -> WasiResult {
    let flags = wasi.descriptors.get(fd)?.flags;
    let result = match wasi.connection(fd)?.dial {
        DialState::Unconnected => wasi.connect(fd, destination(memory, address, port)?),
        _ => wasi.finish_connect(fd),
    };
    match result {
        Err(WasiStop::Blocked(_)) if flags.contains(FdFlags::NON_BLOCKING) => {
            Err(Errno::InProgress.into())
        }
        result => result,
    }
}

fn destination(memory: &GuestMemory, at: u32, port: u32) -> Result<Endpoint, Errno> {
    let bytes = memory.bytes(memory.read_u32(at)?, memory.read_u32(at.saturating_add(4))?)?;
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    let address = v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
    Ok(Endpoint {
        address: address.map_err(|_| Errno::Invalid)?,
        port: u16::try_from(port).map_err(|_| Errno::Invalid)?,
    })
}

pub(crate) fn sock_getsockopt(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    fd: u32,
    level: u32,
    name: u32,
    value_out: u32,
    size_out: u32,
) -> WasiResult {
    let connection = wasi.connection(fd)?;
    let value = match (level, name) {
        OPTION_TYPE => STREAM,
        OPTION_ERROR => connection.error.map_or(0, |errno| errno as u32),
        _ => return Err(Errno::NotSupported.into()),
    };
    memory.write_u32(value_out, value)?;
    Ok(memory.write_u32(size_out, 4)?)
}

/// Writes one address into the first entry of a list that the program has allocated.
#[expect(clippy::too_many_arguments, reason = "the ABI defines them")]
pub(crate) fn sock_getaddrinfo(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    node: GuestSlice,
    service: GuestSlice,
    _hints: u32,
    results: u32,
    results_max: u32,
    count_out: u32,
) -> WasiResult {
    if node.length.max(service.length) > HOST_BYTES_MAX || results_max == 0 {
        return Err(Errno::Invalid.into());
    }

    let host = memory.read_str(node)?.trim_end_matches('\0');
    let port: u16 = match memory.read_str(service)?.trim_end_matches('\0') {
        "http" => 80,
        "https" => 443,
        number => number.parse().unwrap_or(0),
    };

    // A module has one lookup at a time, so it has already seen these.
    wasi.connections.answers.clear();
    let (family, octets) = match wasi.resolve(host)? {
        IpAddr::V4(address) => (INET4 as u8, Vec::from(address.octets())),
        IpAddr::V6(address) => (INET6 as u8, Vec::from(address.octets())),
    };
    let data = [&port.to_be_bytes()[..], &octets].concat();

    // An entry starts with its flags. The family is at offset 2, the type at 3, the address length at 8 and the address
    // pointer at 12.
    let entry = memory.read_u32(results)?;
    memory.write_bytes(entry.saturating_add(2), &[family, STREAM as u8])?;
    memory.write_u32(entry.saturating_add(8), data.len() as u32)?;

    // An address starts with its family. The data length is at offset 4 and the data pointer at 8.
    let address = memory.read_u32(entry.saturating_add(12))?;
    memory.write_bytes(address, &[family])?;
    memory.write_u32(address.saturating_add(4), data.len() as u32)?;
    memory.write_bytes(memory.read_u32(address.saturating_add(8))?, &data)?;
    Ok(memory.write_u32(count_out, 1)?)
}
