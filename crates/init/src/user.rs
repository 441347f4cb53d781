//! Reads the image's user database.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::Result;
use rayos_init_protocol::UnixUser;

const FILE_BYTES_MAX: u64 = 1 << 20;

/// Resolves `USER[:GROUP]`, and adds supplementary groups.
pub fn look_up(text: &str, more_groups: &[String]) -> Result<UnixUser> {
    let passwd = read("/etc/passwd")?;
    let group = read("/etc/group")?;
    let mut user = UnixUser::look_up(text, &passwd, &group).map_err(anyhow::Error::msg)?;
    for name in more_groups {
        user.add_group(name, &group).map_err(anyhow::Error::msg)?;
    }
    Ok(user)
}

fn read(path: &str) -> Result<String> {
    let mut bytes = Vec::new();
    if Path::new(path).is_file() {
        File::open(path)?
            .take(FILE_BYTES_MAX)
            .read_to_end(&mut bytes)?;
    }
    Ok(String::from_utf8_lossy(&bytes).into())
}
