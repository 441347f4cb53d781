//! Fuzzes the images and volumes of workloads, and the instruction emulator.

use crate::entries::{WorkBudget, below, visit_entries};
use crate::{Harness, accepted, messages, text};
use rayos_base::crc32c::crc32c;
use rayos_base::digest::sha256;
use rayos_base::virtual_processor::{VcpuMode, VcpuState};
use rayos_init_protocol::fsck::{FsckProgress, OutputSummary};
use rayos_init_protocol::{Event, ProcessEntry, UnixUser, listening_address};
use rayos_ip::forwarding::RoutedPacket;
use rayos_kernel::workloads::containers::images::archive::{ArchiveIndex, TarHeader};
use rayos_kernel::workloads::containers::images::image_name::parse_name;
use rayos_kernel::workloads::containers::images::linux_image::ImageProcess;
use rayos_kernel::workloads::containers::images::pull;
use rayos_kernel::workloads::containers::images::tar::TarReader;
use rayos_kernel::workloads::containers::images::transport;
use rayos_kernel::workloads::containers::wasm::program::WasmProgram;
use rayos_kernel::workloads::containers::wasm::sizing::ProgramShape;
use rayos_platform::memory::guest::GuestMemory;
use rayos_socket::checksum::checksum;
use rayos_vmm::devices::vsock::Vsock;
use rayos_vmm::{LinuxLoader, mmio};
use std::io;
use std::path::Path;

pub const HARNESSES: &[(&str, Harness)] = &[
    ("wasm", |it| accepted(WasmProgram::validate(it, 16 << 20))),
    ("oci-manifest", |it| accepted(pull::parse_manifest(it))),
    ("oci-reference", |it| {
        accepted(pull::ImageReference::parse(text(it)?))
    }),
    ("bzimage", bzimage),
    ("instruction", instruction),
    ("oci-challenge", |it| {
        accepted(transport::token_url(text(it)?))
    }),
    ("wasm-shape", |it| {
        accepted(ProgramShape::parse(it)?.default_memory_bytes())
    }),
    ("file-volume", file_volume),
    ("oci-config", |it| accepted(ImageProcess::parse(it))),
    ("vsock", vsock),
    ("init-user", init_user),
    ("init-process", |it| {
        let file = String::from_utf8_lossy(it);
        ProcessEntry::parse(1, &file, &file, &file).map(drop)
    }),
    ("container-packet", container_packet),
    ("init-sockets", |it| {
        listening_address(&String::from_utf8_lossy(it)).map(drop)
    }),
    ("init-fsck", |it| {
        OutputSummary::default().push(it);
        FsckProgress::parse(text(it)?).map(drop)
    }),
    ("tar-header", |it| TarHeader::parse(it).map(drop)),
    ("docker-archive", docker_archive),
    ("image-name", image_name),
    ("copied-archive", copied_archive),
    ("tar-stream", tar_stream),
];

/// Each message is a header, which gets its checksum here, and what follows it.
fn copied_archive(input: &[u8]) -> Option<()> {
    let mut archive = Vec::new();
    for message in messages(input).take(64) {
        let mut header = tar::Header::new_old();
        *header.as_mut_bytes() = crate::padded(message);
        header.set_cksum();
        archive.extend_from_slice(header.as_bytes());
        archive.extend_from_slice(message.get(512..).unwrap_or_default());
        archive.resize(archive.len().next_multiple_of(512), 0);
    }
    let top = Path::new("/a/b");
    let is_inside = |path: &Path| path.starts_with(top) && path.iter().all(|it| it != "..");
    let budget = WorkBudget::new(1 << 20);
    accepted(visit_entries(&archive[..], top, &budget, |path, entry| {
        assert!(is_inside(&path));
        if let Some(target) = entry.link_name()? {
            assert!(is_inside(&below(top, &target)?));
        }
        accepted(entry.pax_extensions()?.map(Iterator::count));
        io::copy(entry, &mut io::sink())?;
        Ok(())
    }))
}

/// The messages are the pieces in which an archive arrives.
fn tar_stream(input: &[u8]) -> Option<()> {
    let mut reader = TarReader::default();
    for piece in messages(input) {
        reader.push(piece);
        while reader.read().ok()?.is_some() {}
    }
    reader.check_end().ok()
}

/// Rights are checked on the canonical name, so parsing that again must not give another.
fn image_name(input: &[u8]) -> Option<()> {
    let name = parse_name(text(input)?)?;
    assert_eq!(parse_name(&name).as_ref(), Some(&name));
    Some(())
}

/// The messages are the paths and the contents of files, in turn.
fn docker_archive(input: &[u8]) -> Option<()> {
    let mut index = ArchiveIndex::default();
    let mut parts = messages(input);
    while let Some(path) = parts.next() {
        let path = text(path)?;
        let bytes = parts.next()?;
        let blob = pull::Blob {
            digest: sha256(&[bytes]),
            size: bytes.len() as u64,
        };
        index.layers.insert(path.into(), blob);
        index.documents.insert(path.into(), bytes.into());
    }
    accepted(index.images())
}

/// The messages are `USER[:GROUP]`, `/etc/passwd` and `/etc/group`.
fn init_user(input: &[u8]) -> Option<()> {
    let mut texts = messages(input).map(String::from_utf8_lossy);
    let user = UnixUser::look_up(&texts.next()?, &texts.next()?, &texts.next()?).ok()?;
    assert!(user.uid != u32::MAX && !user.groups.contains(&u32::MAX));
    assert!(user.groups.contains(&user.gid));
    Some(())
}

/// The input is a protocol number, and what follows the IP header.
fn container_packet(input: &[u8]) -> Option<()> {
    let (&protocol, bytes) = input.split_first()?;
    let [high, low] = u16::try_from(20 + bytes.len()).ok()?.to_be_bytes();
    let mut packet = vec![0x45, 0, high, low, 0, 0, 0, 0, 64, protocol];
    let sum = checksum(&packet);
    packet.extend(sum.to_be_bytes());
    packet.extend([0; 8]);
    packet.extend(bytes);
    let sent = RoutedPacket::parse(&packet)?.send_segments(100, &mut |segment| {
        let (frame, _) = segment.to_frame(false);
        let parsed = RoutedPacket::parse(&frame[14..]).map(|it| (it.tuple, it.payload));
        assert_eq!(parsed, Some((segment.tuple, segment.payload)));
        Ok(())
    });
    sent.ok()
}

fn bzimage(input: &[u8]) -> Option<()> {
    let mut loader = LinuxLoader::default();
    let memory = &mut GuestMemory::new(4 << 20).ok()?;
    messages(input)
        .try_for_each(|it| loader.add_kernel(memory, it))
        .ok()?;
    loader.add_initrd(memory, b"initrd").ok()?;
    loader
        .finish(memory, &mut VcpuState::default(), &[], "")
        .ok()
}

/// The input is the instruction pointer and the guest's memory, which starts with its page table.
fn instruction(input: &[u8]) -> Option<()> {
    let (ip, bytes) = input.split_first_chunk()?;
    let mut memory = GuestMemory::new(2 << 20).ok()?;
    memory.write(0, bytes)?;
    let state = VcpuState {
        ip: u64::from_le_bytes(*ip),
        ..VcpuState::default()
    };
    let flat = VcpuMode {
        has_paging: false,
        address_bytes: 4,
        ..VcpuMode::LONG
    };
    accepted(mmio::decode(&state, &flat, &memory));
    accepted(mmio::decode(&state, &VcpuMode::LONG, &memory))
}

/// The input is the body of the first frame in the log of a container's volume.
fn file_volume(body: &[u8]) -> Option<()> {
    let region_blocks = 256_u32.to_le_bytes();
    let checked = [
        &(body.len() as u32).to_le_bytes()[..],
        &[0; 8],
        &region_blocks,
        body,
    ]
    .concat();
    let frame = [b"RayOSfs1", &crc32c(&checked).to_le_bytes()[..], &checked].concat();
    let mut mount = rayos_wasi::volume::VolumeMount::new(1, 4096, 1 << 20).ok()?;
    while let Some(blocks) = mount.next_read() {
        mount
            .on_read(if blocks.start == 0 { &frame } else { &[] })
            .ok()?;
    }
    accepted(mount.finish())
}

/// Each message is a packet of a guest, whose streams carry the events of its init.
fn vsock(input: &[u8]) -> Option<()> {
    let vsock = Vsock::default();
    let mut streams = vec![vsock.connect(1)];
    for packet in messages(input) {
        vsock.on_packet(packet)?;
        streams.extend(vsock.accept());
        streams.retain(|stream| {
            stream.read(|bytes| {
                let _ = rayos_init_protocol::decode::<rayos_init_protocol::archive::ArchiveEvent>(
                    bytes,
                );
                rayos_init_protocol::decode::<Event>(bytes)
                    .iter()
                    .flatten()
                    .map(|it| it.1)
                    .sum()
            });
            stream.write(packet);
            !(stream.is_at_eof() && stream.finish())
        });
        while vsock.next_packet(64).is_some() {}
    }
    Some(())
}
