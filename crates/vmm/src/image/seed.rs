//! Builds the disk that configures a guest: cloud-init's NoCloud seed.
//!
//! It is the part of ISO 9660 (ECMA-119) that Linux reads: a volume descriptor and a root directory.

use alloc::format;
use alloc::vec;
use alloc::vec::Vec;
use rayos_base::digest::Hex;

/// The seed's share of a machine's volume. The largest files fit, even if each byte of the keys needs an escape.
pub const SEED_BYTES: usize = 256 << 10;
pub const KEYS_BYTES_MAX: usize = 16 << 10;
pub const USER_DATA_BYTES_MAX: usize = 64 << 10;

const SECTOR_BYTES: usize = 2048;
const DESCRIPTOR: usize = 16 * SECTOR_BYTES;
const ROOT: usize = 18 * SECTOR_BYTES;
const DIRECTORY: u8 = 2;

/// By default, cloud-init ties the settings to the MAC address and the lease to the machine ID. Both are wrong for a
/// clone.
const NETWORK_CONFIG: &str = "version: 2
ethernets:
  eth0: {match: {name: 'e*'}, dhcp4: true, dhcp-identifier: mac}
";

/// Returns the keys of an `authorized_keys` file, or `None` if it has anything else, such as a private key.
pub fn parse_keys(file: &[u8]) -> Option<Vec<&str>> {
    /// The length of an Ed25519 key, the shortest kind, in base64.
    const KEY_CHARACTERS_MIN: usize = 68;
    let lines = str::from_utf8(file).ok()?.lines().map(str::trim);
    let keys = Vec::from_iter(lines.filter(|it| !it.is_empty() && !it.starts_with('#')));
    let is_whole = |word: &str| {
        word.starts_with("AAAA") && word.len() >= KEY_CHARACTERS_MIN && word.len().is_multiple_of(4)
    };
    let has_key = |line: &&str| line.split_whitespace().skip(1).any(is_whole);
    if keys.is_empty() || !keys.iter().all(has_key) {
        return None;
    }
    Some(keys)
}

pub fn build(name: &str, instance: [u8; 8], keys: &[&str], user_data: &[u8]) -> Vec<u8> {
    let meta_data = format!(
        "instance-id: i-{}\nlocal-hostname: '{}'\npublic-keys: {}\n",
        Hex(&instance),
        name.replace('_', "-"),
        serde_json::Value::from(keys)
    );

    let mut disk = vec![0; ROOT + SECTOR_BYTES];
    let [root, parent] = ["\0", "\x01"].map(|name| record(name, ROOT, SECTOR_BYTES, DIRECTORY));
    let mut directory = [&root[..], &parent].concat();
    for (name, contents) in [
        ("meta-data", meta_data.as_bytes()),
        ("network-config", NETWORK_CONFIG.as_bytes()),
        ("user-data", user_data),
    ] {
        directory.extend(record(name, disk.len(), contents.len(), 0));
        disk.extend(contents);
        disk.resize(disk.len().next_multiple_of(SECTOR_BYTES), 0);
    }

    let mut put = |at: usize, bytes: &[u8]| disk[at..][..bytes.len()].copy_from_slice(bytes);
    // The primary volume descriptor (8.4), and the terminator (8.3).
    put(
        DESCRIPTOR,
        format!("\x01CD001\x01\0{:32}{:32}", "", "CIDATA").as_bytes(),
    );
    put(DESCRIPTOR + 80, &both_endian(SEED_BYTES / SECTOR_BYTES, 4));
    put(
        DESCRIPTOR + 120,
        &[1, 1, SECTOR_BYTES].map(|it| both_endian(it, 2)).concat(),
    );
    put(DESCRIPTOR + 156, &root);
    put(DESCRIPTOR + 881, &[1]);
    put(DESCRIPTOR + SECTOR_BYTES, b"\xffCD001\x01");
    put(ROOT, &directory);
    disk
}

/// A directory record (9.1).
fn record(name: &str, at: usize, bytes: usize, flags: u8) -> Vec<u8> {
    const EPOCH: [u8; 7] = [70, 1, 1, 0, 0, 0, 0];
    let length = (33 + name.len()).next_multiple_of(2);
    let fields = [
        &[length as u8, 0][..],
        &both_endian(at / SECTOR_BYTES, 4),
        &both_endian(bytes, 4),
        &EPOCH,
        &[flags, 0, 0],
        &both_endian(1, 2),
        &[name.len() as u8],
        name.as_bytes(),
        &[0],
    ];
    fields.concat()[..length].into()
}

fn both_endian(value: usize, bytes: usize) -> Vec<u8> {
    let little = &value.to_le_bytes()[..bytes];
    little.iter().chain(little.iter().rev()).copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_public_keys_reach_a_guest() {
        let key = format!("ssh-ed25519 {} al@home", "A".repeat(68));
        let file = format!("# keys\n\n{key}\n");
        assert_eq!(parse_keys(file.as_bytes()), Some(vec![key.as_str()]));
        for wrong in [
            String::new(),
            key.replacen("AAAA", "", 1),
            format!("{key}\n-----BEGIN OPENSSH PRIVATE KEY-----"),
        ] {
            assert_eq!(parse_keys(wrong.as_bytes()), None, "{wrong}");
        }
    }
}
