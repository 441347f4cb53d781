//! The header that describes a path in a container.

use crate::time::rfc3339;
use alloc::string::{String, ToString};
use base64ct::{Base64, Encoding};
use rayos_base::wall_time::WallTime;
use rayos_init_protocol::archive::EntryStat;
use serde_json::json;

pub const STAT_HEADER: &str = "X-Docker-Container-Path-Stat";
/// Where `docker cp` finds the whole directory of a container's project.
pub const PROJECT_MOUNT: &str = "/.project";

pub fn stat_header(stat: &EntryStat) -> String {
    let modified = WallTime::from_secs(stat.modified_unix_secs.into());
    let value = json!({
        "name": stat.name,
        "size": stat.size_bytes,
        "mode": go_file_mode(stat.mode),
        "mtime": rfc3339(Some(modified)),
        "linkTarget": stat.link_target,
    });
    Base64::encode_string(value.to_string().as_bytes())
}

/// Converts `st_mode` to Go's `fs.FileMode`.
fn go_file_mode(mode: u32) -> u32 {
    let mut bits: u32 = match mode >> 12 {
        0o01 => 1 << 25,               // FIFO
        0o02 => (1 << 26) | (1 << 21), // character device
        0o04 => 1 << 31,               // directory
        0o06 => 1 << 26,               // block device
        0o12 => 1 << 27,               // symbolic link
        0o14 => 1 << 24,               // socket
        _ => 0,
    };
    for (unix, go) in [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)] {
        if mode & unix != 0 {
            bits |= go;
        }
    }
    bits | (mode & 0o777)
}

#[cfg(test)]
mod tests {
    #[test]
    fn modes_are_those_of_go() {
        let modes = [0o100_644, 0o040_755, 0o120_777, 0o041_777];
        assert_eq!(
            modes.map(super::go_file_mode),
            [420, 2_147_484_141, 134_218_239, 2_148_532_735]
        );
    }
}
