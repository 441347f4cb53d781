//! Tests with hand-made tables, intact and damaged.

use super::*;
use rayos_base::prng::Prng;
use rayos_base::tpm::{TpmInterface, TpmLogArea, UnsupportedStartMethod};

/// Memory at `BASE`, built table by table.
struct Memory(std::vec::Vec<u8>);

const BASE: u64 = 0x10_0000;

fn sealed(mut bytes: std::vec::Vec<u8>, checksum_at: usize) -> std::vec::Vec<u8> {
    bytes[checksum_at] = 0;
    let sum = bytes.iter().fold(0u8, |sum, byte| sum.wrapping_add(*byte));
    bytes[checksum_at] = 0u8.wrapping_sub(sum);
    bytes
}

fn table(signature: &[u8; 4], body: &[u8]) -> std::vec::Vec<u8> {
    let mut bytes = signature.to_vec();
    bytes.extend((36 + body.len() as u32).to_le_bytes());
    bytes.resize(36, 0);
    bytes.extend(body);
    sealed(bytes, 9)
}

pub(crate) fn wdat_from_body(body: &[u8]) -> Option<WdatTable> {
    let bytes = table(b"WDAT", body).leak();
    wdat::parse(&Table::read(BASE, &Memory::read(bytes))?)
}

impl Memory {
    fn add(&mut self, bytes: &[u8]) -> u64 {
        let address = BASE + self.0.len() as u64;
        self.0.extend(bytes);
        address
    }

    fn read(bytes: &'static [u8]) -> impl Fn(u64, usize) -> Option<&'static [u8]> {
        move |address, length| {
            let start = usize::try_from(address.checked_sub(BASE)?).ok()?;
            bytes.get(start..start.checked_add(length)?)
        }
    }
}

/// The body of a `TPM2` table, with or without a log area.
fn tpm_body(start_method: u32, log: Option<(u32, u64)>) -> std::vec::Vec<u8> {
    let mut body = 0u32.to_le_bytes().to_vec();
    body.extend(0xfed4_0040u64.to_le_bytes());
    body.extend(start_method.to_le_bytes());
    body.extend([0; 12]);
    if let Some((bytes, address)) = log {
        body.extend(bytes.to_le_bytes());
        body.extend(address.to_le_bytes());
    }
    body
}

/// A machine with two cores, one I/O APIC, one override, reset and `_S5_`.
fn machine() -> (u64, std::vec::Vec<u8>) {
    let mut memory = Memory(std::vec::Vec::new());
    let mut madt = 0xfee0_0000u32.to_le_bytes().to_vec();
    madt.extend(1u32.to_le_bytes());
    madt.extend([0, 8, 0, 0, 1, 0, 0, 0]);
    madt.extend([0, 8, 1, 1, 1, 0, 0, 0]);
    madt.extend([0, 8, 2, 2, 0, 0, 0, 0]);
    madt.extend([1, 12, 0, 0, 0, 0, 0xc0, 0xfe, 0, 0, 0, 0]);
    madt.extend([2, 10, 0, 9, 9, 0, 0, 0, 13, 0]);
    let madt = memory.add(&table(b"APIC", &madt));

    let dsdt = memory.add(&table(b"DSDT", b"\x08_S5_\x12\x06\x04\x0a\x05\x00\x00\x00"));
    let mut fadt = vec![0; 244 - 36];
    let mut put =
        |offset: usize, bytes: &[u8]| fadt[offset - 36..][..bytes.len()].copy_from_slice(bytes);
    put(40, &(dsdt as u32).to_le_bytes());
    put(64, &0x604u32.to_le_bytes());
    put(112, &(1u32 << 10).to_le_bytes());
    put(116, &[1, 8, 0, 0, 0xf9, 0x0c, 0, 0, 0, 0, 0, 0]);
    put(128, &[0x0f]);
    let fadt = memory.add(&table(b"FACP", &fadt));

    let tpm = memory.add(&table(b"TPM2", &tpm_body(7, Some((0x1_0000, 0x7fff_0000)))));
    let list: std::vec::Vec<u8> = [madt, fadt, tpm]
        .iter()
        .flat_map(|at| (*at as u32).to_le_bytes())
        .collect();
    let list = memory.add(&table(b"RSDT", &list));

    let mut root = b"RSD PTR \0RAYOS \0".to_vec();
    root.extend((list as u32).to_le_bytes());
    let root = memory.add(&sealed(root, 8));
    (root, memory.0)
}

#[test]
fn a_machine_is_read_from_its_tables() {
    let (root, bytes) = machine();
    let acpi = Acpi::read(Some(root), &Memory::read(bytes.leak())).unwrap();

    assert_eq!(&acpi.cores[..], &[0, 1]);
    assert_eq!(acpi.local_apic, 0xfee0_0000);
    assert_eq!(
        &acpi.io_apics[..],
        &[IoApic {
            address: 0xfec0_0000,
            first_line: 0
        }]
    );
    assert!(acpi.route_of_irq(9).is_level && !acpi.route_of_irq(9).is_active_low);
    assert_eq!(acpi.route_of_irq(4).line, 4);

    let register = Register {
        space: AddressSpace::Port,
        address: 0xcf9,
    };
    assert_eq!(
        acpi.reset,
        Some(ResetMethod {
            register,
            value: 0x0f
        })
    );

    let off = PowerOffMethod::Control {
        a: 0x604,
        value_a: 5 << 10 | 1 << 13,
        b: None,
        value_b: 1 << 13,
    };
    assert_eq!(acpi.power_off, Some(off));

    let tpm = TpmTable {
        interface: Ok(TpmInterface::Crb),
        control_address: 0xfed4_0040,
        log: Some(TpmLogArea {
            address: 0x7fff_0000,
            bytes: 0x1_0000,
        }),
    };
    assert_eq!(acpi.tpm, Some(tpm));
}

#[test]
fn a_table_with_a_wrong_checksum_is_used_and_named() {
    for signature in [*b"RSDT", *b"APIC", *b"FACP", *b"DSDT"] {
        let (root, mut bytes) = machine();
        let at = bytes.windows(4).position(|it| it == signature).unwrap();
        bytes[at + 9] ^= 1;
        let acpi = Acpi::read(Some(root), &Memory::read(bytes.leak())).unwrap();
        assert!(acpi.cores.len() == 2 && acpi.power_off.is_some());
        assert_eq!(acpi.wrong_checksum, Some(signature));
    }
    assert_eq!(read_tables(&[]).wrong_checksum, None);
}

#[test]
fn the_i8042_is_absent_only_if_the_fadt_and_the_dsdt_agree() {
    let lacks_i8042 = |revision, flags, aml: &[u8]| {
        let (root, mut bytes) = machine();
        let dsdt = BASE as u32 + bytes.len() as u32;
        bytes.extend(table(b"DSDT", aml));
        let fadt = bytes.windows(4).position(|it| it == b"FACP").unwrap();
        bytes[fadt + 8] = revision;
        bytes[fadt + 40..][..4].copy_from_slice(&dsdt.to_le_bytes());
        bytes[fadt + 109] = flags;
        let acpi = Acpi::read(Some(root), &Memory::read(bytes.leak()));
        acpi.unwrap().lacks_i8042
    };
    assert!(lacks_i8042(6, 1, b"\x08_HID\x0dPNP0A08\0"));
    assert!(!lacks_i8042(6, 2, b""));
    assert!(!lacks_i8042(1, 0, b""));
    assert!(!lacks_i8042(6, 0, b"\x08_HID\x0c\x41\xd0\x03\x03"));
    assert!(!lacks_i8042(6, 0, b"\x08_CID\x0dPNP030B\0"));
}

/// Reads a machine that has an empty MADT and these tables.
fn read_tables(tables: &[(&[u8; 4], &[u8])]) -> Acpi {
    let mut memory = Memory(table(b"APIC", &[]));
    let mut list = (BASE as u32).to_le_bytes().to_vec();
    for (signature, body) in tables {
        list.extend((memory.add(&table(signature, body)) as u32).to_le_bytes());
    }
    let list = memory.add(&table(b"RSDT", &list)) as u32;
    let root = [&b"RSD PTR \0RAYOS \0"[..], &list.to_le_bytes()].concat();
    let root = memory.add(&sealed(root, 8));
    Acpi::read(Some(root), &Memory::read(memory.0.leak())).unwrap()
}

#[test]
fn a_pci_region_is_used_only_if_it_is_all_of_segment_0() {
    let read = |entries: &[(u64, u8, u8, u8)]| {
        let mut body = vec![0; 8];
        for &(address, segment, first, last) in entries {
            body.extend(address.to_le_bytes());
            body.extend([segment, 0, first, last, 0, 0, 0, 0]);
        }
        let acpi = read_tables(&[(b"MCFG", &body)]);
        (acpi.pci.map(|it| it.last_bus), acpi.has_other_pci_segments)
    };
    let low = (0xe000_0000, 0, 0, 127);
    let high = (0xe000_0000, 0, 128, 255);
    assert_eq!(read(&[(1 << 40, 1, 0, 255), low]), (Some(127), true));
    assert_eq!(read(&[low, high]), (None, false));
    assert_eq!(read(&[high]), (None, false));
    assert_eq!(read(&[(0xf800_0000, 0, 0, 255)]), (None, false));
}

#[test]
fn power_off_is_found_in_an_ssdt_and_an_extended_register() {
    let mut fadt = [0; 244];
    fadt[172..178].copy_from_slice(&[1, 16, 0, 2, 0x04, 0x18]);
    // The first occurrence of the name only declares it as external.
    let ssdt = b"\x15_S5_\x04\x00\x08_S5_\x12\x05\x02\x0a\x07\x00";
    let off = read_tables(&[(b"FACP", &fadt[36..]), (b"SSDT", ssdt)]).power_off;
    assert!(matches!(
        off,
        Some(PowerOffMethod::Control {
            a: 0x1804,
            value_a: 0x3c00,
            ..
        })
    ));
}

#[test]
fn vmbus_is_recognised_by_its_hardware_id() {
    assert!(read_tables(&[(b"SSDT", b"\x08_HID\x0dVMBus\0")]).has_vmbus);
    assert!(!read_tables(&[(b"SSDT", b"\x08_HID\x0dVMB0001\0")]).has_vmbus);
}

#[test]
fn only_known_tpm_start_methods_are_accepted() {
    let read = |body: &[u8]| {
        let bytes: &'static [u8] = table(b"TPM2", body).leak();
        let table = Table::read(BASE, &Memory::read(bytes)).unwrap();
        tpm2::parse(&table)
    };
    let short = read(&tpm_body(6, None)).unwrap();
    assert_eq!((short.interface, short.log), (Ok(TpmInterface::Tis), None));
    let empty = read(&tpm_body(6, Some((0, 0)))).unwrap();
    assert_eq!(empty.log, None);
    for other in [0, 2, 8, 11, 13, 15, u32::MAX] {
        let table = read(&tpm_body(other, None)).unwrap();
        assert_eq!(table.interface, Err(UnsupportedStartMethod(other)));
    }
    for (control_address, is_amd) in [(0xfd21_0510u64, true), (0xfed7_0000, false)] {
        let mut body = tpm_body(2, None);
        body[4..12].copy_from_slice(&control_address.to_le_bytes());
        assert_eq!(read(&body).unwrap().interface.is_ok(), is_amd);
    }
    // A table that ends before the start method gives no TPM. One that ends before the log area gives no log.
    let whole = tpm_body(7, Some((1, 1)));
    for length in 0..whole.len() {
        let table = read(&whole[..length]);
        assert_eq!(table.is_some(), length >= 16, "{length}");
        assert!(table.is_none_or(|table| table.log.is_none()), "{length}");
    }
}

#[test]
fn a_missing_root_is_reported() {
    let nothing = |_: u64, _: usize| None;
    assert_eq!(Acpi::read(None, &nothing).err(), Some(AcpiError::NoRoot));
    assert_eq!(
        Acpi::read(Some(BASE), &nothing).err(),
        Some(AcpiError::BadRoot)
    );
}

#[test]
fn damaged_tables_never_panic() {
    let (root, bytes) = machine();
    let mut prng = Prng::new(11);
    for _ in 0..3_000 {
        let mut damaged = bytes.clone();
        for _ in 0..=prng.below(4) {
            let index = prng.below(damaged.len() as u64) as usize;
            damaged[index] = prng.next_u64() as u8;
        }

        let _ = Acpi::read(Some(root), &Memory::read(damaged.leak()));
    }
}
