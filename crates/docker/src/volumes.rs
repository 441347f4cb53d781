//! The one driver of volumes, and its options.

use crate::ApiError;
use alloc::format;
use alloc::string::String;
use rayos_base::sorted::SortedMap;
use rayos_init_protocol::{NetworkFileSystem, NetworkMount};
use rayos_service_spec::TextForm;

pub const DRIVER: &str = "local";
const OPTION_BYTES_MAX: usize = 512;

/// The options `type`, `device` and `o`, which Docker passes to mount(2).
pub type DriverOptions = SortedMap<String, String>;

/// What a volume's options make of it.
#[derive(PartialEq, Eq, Debug)]
pub enum VolumeBackend {
    /// Without options, the cluster stores the volume.
    Cluster,
    /// Another name for a path of the host.
    Bind(String),
    /// A tmpfs with these options.
    Tmpfs(String),
    /// Its `path` is a placeholder.
    Network(NetworkMount),
}

impl VolumeBackend {
    pub fn parse(driver: &str, options: &DriverOptions) -> Result<Self, ApiError> {
        if !matches!(driver, "" | DRIVER) {
            return Err(ApiError::bad_request(
                "volume drivers are not supported; remove it, because the cluster replicates every volume",
            ));
        }
        if options.is_empty() {
            return Ok(Self::Cluster);
        }
        for (key, value) in options {
            if !matches!(key.as_str(), "type" | "device" | "o") || value.len() > OPTION_BYTES_MAX {
                return Err(invalid_options());
            }
        }

        let [kind, device, flags] =
            ["type", "device", "o"].map(|it| options.get(it).cloned().unwrap_or_default());
        if flags.split(',').any(|it| matches!(it, "bind" | "rbind"))
            && device.starts_with(['/', '.'])
        {
            return Ok(Self::Bind(device));
        } else if kind == "tmpfs" {
            return Ok(Self::Tmpfs(flags));
        }

        let mount = NetworkMount {
            device,
            path: "/volume".into(),
            file_system: NetworkFileSystem::parse(&kind).ok_or_else(invalid_options)?,
            options: flags,
        };
        if !mount.is_valid() {
            return Err(ApiError::bad_request(format!(
                "invalid options for {kind}; expected a device such as //HOST/SHARE for cifs, or HOST:/EXPORT for nfs"
            )));
        }
        Ok(Self::Network(mount))
    }
}

fn invalid_options() -> ApiError {
    ApiError::bad_request(
        "these driver options are not supported; a volume may have the type nfs, cifs or tmpfs, or the option bind",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(kind: &str, device: &str, flags: &str) -> Option<VolumeBackend> {
        let options = [("type", kind), ("device", device), ("o", flags)];
        let options = options.map(|(key, value)| (key.into(), value.into()));
        VolumeBackend::parse("", &options.into_iter().collect()).ok()
    }

    #[test]
    fn the_options_of_the_local_driver_name_a_share_a_path_or_a_tmpfs() {
        assert!(matches!(
            parse("nfs", ":/media", "addr=nas,rw"),
            Some(VolumeBackend::Network(_))
        ));
        assert!(matches!(
            parse("cifs", "//nas/my media", ""),
            Some(VolumeBackend::Network(_))
        ));
        assert_eq!(
            parse("none", "/srv", "bind"),
            Some(VolumeBackend::Bind("/srv".into()))
        );
        assert_eq!(
            parse("tmpfs", "tmpfs", "size=1m"),
            Some(VolumeBackend::Tmpfs("size=1m".into()))
        );
        assert_eq!(parse("ext4", "/dev/sda1", ""), None);
        assert_eq!(parse("nfs", ":/media", "rw"), None);
    }
}
