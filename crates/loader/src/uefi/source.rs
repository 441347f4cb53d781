//! The device that the loader came from: a FAT volume, or a network card.

use crate::{MANIFEST, find_map, io_error, open};
use core::fmt;
use core::net::IpAddr;
use rayos_boot::pxe::BootServer;
use rayos_boot::{CONFIG_FILE, Firmware, LoadError, Manifest};
use uefi::boot::{self, AllocateType, MemoryType};
use uefi::proto::device_path::DevicePath;
use uefi::proto::loaded_image::LoadedImage;
use uefi::proto::media::file::{File, FileAttribute, FileMode, RegularFile};
use uefi::proto::media::{block::BlockIO, disk::DiskIo, fs::SimpleFileSystem};
use uefi::proto::network::pxe::BaseCode;
use uefi::{CStr8, CStr16, Handle, Status, StatusExt};
use uefi_raw::protocol::network::pxe::{PxeBaseCodeProtocol, PxeBaseCodeTftpOpcode};

/// Some firmware fails on larger reads.
const CHUNK_BYTES: usize = 1 << 20;
/// The longest DHCP option, and a file name.
const PATH_BYTES_MAX: usize = 255 + 32;
/// Limits for downloads whose size is not known.
const CONFIG_BYTES_MAX: usize = 64 << 10;
const KERNEL_BYTES_MAX: usize = 48 << 20;

pub struct Source {
    pub device: Handle,
    /// The whole disk, if the device is a partition.
    disk: Option<Handle>,
}

impl Source {
    pub fn find() -> Option<Self> {
        let device = open::<LoadedImage>(boot::image_handle())?.device()?;
        let disk = find_map::<BlockIO, _>(|handle| {
            let partition = open::<DevicePath>(device)?;
            let path = open::<DevicePath>(handle)?;
            let parent = partition
                .node_iter()
                .take(partition.node_iter().count().checked_sub(1)?);
            path.node_iter().eq(parent).then_some(handle)
        });
        Some(Self { device, disk })
    }

    fn with_disk(
        &self,
        access: impl FnOnce(&mut DiskIo, &mut BlockIO, u32) -> uefi::Result,
    ) -> Result<(), LoadError> {
        let protocols = self
            .disk
            .and_then(|it| open::<DiskIo>(it).zip(open::<BlockIO>(it)));
        let (mut disk, mut blocks) = protocols.ok_or(LoadError::NotFound("the boot disk"))?;
        let media = blocks.media().media_id();
        access(&mut disk, &mut blocks, media).map_err(io_error)
    }

    fn read_from_volume(&mut self, name: &'static str) -> Result<&'static [u8], LoadError> {
        let unsupported = LoadError::Unsupported("the boot device is neither a FAT volume nor PXE");
        let mut volume = open::<SimpleFileSystem>(self.device).ok_or(unsupported)?;
        let mut root = volume.open_volume().map_err(io_error)?;
        let not_found = LoadError::NotFound(name);
        let buffer = &mut [0; 16];
        let path = CStr16::from_str_with_buf(name, buffer).map_err(|_| not_found)?;
        let mut file = match root.open(path, FileMode::Read, FileAttribute::empty()) {
            Err(error) if error.status() == Status::NOT_FOUND => return Err(not_found),
            other => other
                .map_err(io_error)?
                .into_regular_file()
                .ok_or(not_found)?,
        };
        file.set_position(RegularFile::END_OF_FILE)
            .map_err(io_error)?;
        let contents = self.allocate(file.get_position().map_err(io_error)? as usize)?;
        file.set_position(0).map_err(io_error)?;
        if file.read(contents).map_err(io_error)? == contents.len() {
            Ok(contents)
        } else {
            Err(LoadError::Damaged(name))
        }
    }

    /// Fetches a file from the loader's directory. An unsigned loader prefers settings named after the MAC address.
    fn read_from_server(
        &mut self,
        pxe: &mut BaseCode,
        name: &'static str,
    ) -> Result<&'static [u8], LoadError> {
        let mode = pxe.mode();
        // With a proxy, the address and the boot file come from different servers (PXE 2.1, 2.2.3).
        let replies: [(bool, [u8; 1472]); 3] = [
            (mode.pxe_reply_received(), *mode.pxe_reply().as_ref()),
            (mode.proxy_offer_received(), *mode.proxy_offer().as_ref()),
            (mode.dhcp_ack_received(), *mode.dhcp_ack().as_ref()),
        ];
        let server = replies
            .iter()
            .filter(|(is_received, _)| *is_received && !mode.using_ipv6())
            .find_map(|(_, reply)| BootServer::parse(reply))
            .ok_or(LoadError::Unsupported(
                "network boot needs an IPv4 server that names the boot file",
            ))?;

        let address = server.address.into();
        let not_found = LoadError::NotFound(name);
        self.print(format_args!("fetching {name} from {}", server.address));
        let mut fetch = |file: fmt::Arguments<'_>| {
            let path = heapless::format!(PATH_BYTES_MAX; "{}{file}\0", server.directory)
                .map_err(|_| not_found)?;
            let path = CStr8::from_bytes_with_nul(path.as_bytes()).map_err(|_| not_found)?;
            self.download(pxe, &address, path, name)
        };

        if name == CONFIG_FILE && Manifest::parse(&MANIFEST).is_none() {
            let [a, b, c, d, e, f] = server.client_mac;
            let own = fetch(format_args!(
                "{a:02x}-{b:02x}-{c:02x}-{d:02x}-{e:02x}-{f:02x}.cfg"
            ));
            if own != Err(not_found) {
                return own;
            }
        }
        fetch(format_args!("{name}"))
    }

    fn download(
        &mut self,
        pxe: &mut BaseCode,
        server: &IpAddr,
        path: &CStr8,
        name: &'static str,
    ) -> Result<&'static [u8], LoadError> {
        // Only the server's refusal means that there is no such file. A timeout must not lead to default settings.
        let convert = |error: uefi::Error| match error.status() {
            Status::TFTP_ERROR | Status::NOT_FOUND => LoadError::NotFound(name),
            _ => io_error(error),
        };
        let size = match pxe.tftp_get_file_size(server, path) {
            Ok(0) => return Ok(&[]),
            Err(error) if error.status() == Status::UNSUPPORTED => None,
            other => Some(other.map_err(convert)? as usize),
        };

        let size_max = if name == CONFIG_FILE {
            CONFIG_BYTES_MAX
        } else {
            KERNEL_BYTES_MAX
        };
        let contents = self.allocate(size.unwrap_or(size_max))?;

        // iPXE, the option ROM of most virtual machines, tells the size neither before nor after the transfer. It shows
        // in the buffer, because neither UTF-8 nor the kernel's trailer ends with this byte.
        contents.fill(0xff);
        tftp_read(pxe, *server, path, contents).map_err(convert)?;

        let written = contents
            .iter()
            .rposition(|it| *it != 0xff)
            .map_or(0, |last| last + 1);
        if size.is_none_or(|size| size == written) {
            Ok(&contents[..written])
        } else {
            Err(LoadError::Damaged(name))
        }
    }
}

/// Reads a file in blocks that nearly fill a frame (RFC 2348). `uefi` asks for 512 bytes, which takes three times the
/// round trips.
fn tftp_read(pxe: &mut BaseCode, server: IpAddr, path: &CStr8, buffer: &mut [u8]) -> uefi::Result {
    const BLOCK_BYTES: usize = 1400;
    let raw = core::ptr::from_mut(pxe).cast::<PxeBaseCodeProtocol>();
    // SAFETY: `BaseCode` is a transparent wrapper of the protocol, which is told the buffer's length.
    let status = unsafe {
        ((*raw).mtftp)(
            raw,
            PxeBaseCodeTftpOpcode::TFTP_READ_FILE,
            buffer.as_mut_ptr().cast(),
            false.into(),
            &mut (buffer.len() as u64),
            &BLOCK_BYTES,
            &server.into(),
            path.as_ptr().cast(),
            core::ptr::null(),
            false.into(),
        )
    };
    status.to_result()
}

impl Firmware for Source {
    fn allocate(&mut self, bytes: usize) -> Result<&'static mut [u8], LoadError> {
        let below = AllocateType::MaxAddress(u32::MAX.into());
        let pages = bytes.div_ceil(boot::PAGE_SIZE);
        let start = u32::try_from(bytes)
            .ok()
            .and_then(|_| boot::allocate_pages(below, MemoryType::LOADER_DATA, pages.max(1)).ok())
            .ok_or(LoadError::OutOfMemory { bytes })?;
        // SAFETY: the pages are ours, and are never freed.
        Ok(unsafe { core::slice::from_raw_parts_mut(start.as_ptr(), bytes) })
    }

    fn read_file(&mut self, name: &'static str) -> Result<&'static [u8], LoadError> {
        match open::<BaseCode>(self.device) {
            // iPXE presents the files that a script has fetched as a volume.
            Some(mut pxe) => self
                .read_from_volume(name)
                .or_else(|_| self.read_from_server(&mut pxe, name)),
            None => self.read_from_volume(name),
        }
    }

    fn sector_bytes(&self) -> Option<u64> {
        Some(open::<BlockIO>(self.disk?)?.media().block_size().into())
    }

    fn read_disk(&mut self, offset: u64, buffer: &mut [u8]) -> Result<(), LoadError> {
        self.with_disk(|disk, _, media| {
            buffer
                .chunks_mut(CHUNK_BYTES)
                .enumerate()
                .try_for_each(|(index, chunk)| {
                    disk.read_disk(
                        media,
                        offset.saturating_add((index * CHUNK_BYTES) as u64),
                        chunk,
                    )
                })
        })
    }

    fn write_disk(&mut self, offset: u64, bytes: &[u8]) -> Result<(), LoadError> {
        self.with_disk(|disk, blocks, media| {
            disk.write_disk(media, offset, bytes)?;
            blocks.flush_blocks()
        })
    }

    fn print(&mut self, line: fmt::Arguments<'_>) {
        crate::print(line);
    }
}
