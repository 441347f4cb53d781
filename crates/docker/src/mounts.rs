//! The mounts in a request to create a container.

use crate::ApiError;
use crate::json::{field, flag, list, number, pairs, text, texts};
use crate::volumes::check_driver;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::failure::excerpt;
use rayos_compose::join_path;
use rayos_compose::model::{Mount, MountSource};
use serde_json::Value;

pub const HOST_CONFIG_KEYS: [&str; 5] = ["Binds", "Mounts", "Tmpfs", "VolumesFrom", "VolumeDriver"];
const MOUNTS_MAX: usize = 128;
const WORKING_DIRECTORY_LABEL: &str = "com.docker.compose.project.working_dir";

pub struct MountRequest {
    /// The source of a bind mount is as a Compose file would have it.
    pub mount: Mount,
    /// The source as the client knows it.
    pub source: String,
    /// The options of an entry of `Binds`.
    pub mode: String,
    pub propagation: String,
    /// For a volume that does not exist yet.
    pub labels: Vec<(String, String)>,
}

pub struct VolumesFrom {
    pub container: String,
    pub is_read_only: bool,
}

#[derive(Default)]
pub struct MountRequests {
    pub mounts: Vec<MountRequest>,
    /// Paths with their options.
    pub tmpfs: Vec<(String, String)>,
    pub volumes_from: Vec<VolumesFrom>,
    /// These get an anonymous volume, unless something else is mounted there.
    pub declared_paths: Vec<String>,
    pub driver: String,
    /// Empty unless the client is Compose.
    pub working_directory: String,
}

impl MountRequests {
    pub fn parse(body: &Value) -> Result<Self, ApiError> {
        let host = field(body, "HostConfig");
        let mut all = Self {
            driver: text(host, "VolumeDriver")?.into(),
            working_directory: text(field(body, "Labels"), WORKING_DIRECTORY_LABEL)?.into(),
            ..Self::default()
        };
        for bind in texts(host, "Binds")? {
            all.mounts.push(all.parse_bind(&bind)?);
        }
        for mount in list(host, "Mounts")? {
            all.mounts.push(all.parse_mount(mount)?);
        }
        for (path, options) in pairs(host, "Tmpfs")? {
            all.tmpfs.push((absolute_path(&path)?, options));
        }
        for entry in texts(host, "VolumesFrom")? {
            let (container, mode) = entry.split_once(':').unwrap_or((&entry, "rw"));
            if !matches!(mode, "ro" | "rw") {
                return Err(invalid("mode", mode, "ro or rw"));
            }
            all.volumes_from.push(VolumesFrom {
                container: container.into(),
                is_read_only: mode == "ro",
            });
        }
        for (path, _) in field(body, "Volumes").as_object().into_iter().flatten() {
            all.declared_paths.push(absolute_path(path)?);
        }
        if all.targets().count() + all.volumes_from.len() + all.declared_paths.len() > MOUNTS_MAX {
            return Err(ApiError::bad_request(format!(
                "too many mounts (at most {MOUNTS_MAX})"
            )));
        }
        for (index, target) in all.targets().enumerate() {
            if all.targets().take(index).any(|it| it == target) {
                return Err(ApiError::bad_request(format!(
                    "Duplicate mount point: {target}"
                )));
            }
        }
        Ok(all)
    }

    pub fn targets(&self) -> impl Iterator<Item = &String> {
        let mounted = self.mounts.iter().map(|it| &it.mount.target);
        mounted.chain(self.tmpfs.iter().map(|(path, _)| path))
    }

    /// Parses `[SOURCE:]TARGET[:OPTIONS]`.
    fn parse_bind(&self, bind: &str) -> Result<MountRequest, ApiError> {
        let (source, rest) = bind.split_once(':').unwrap_or(("", bind));
        let (target, mode) = rest.split_once(':').unwrap_or((rest, ""));
        let kind = if source.starts_with('/') {
            "bind"
        } else {
            "volume"
        };
        let mut request = self.request(kind, source, target)?;
        request.mode = mode.into();
        for option in mode.split(',') {
            match option {
                "ro" => request.mount.is_read_only = true,
                "nocopy" => request.mount.is_nocopy = true,
                "private" | "rprivate" | "shared" | "rshared" | "slave" | "rslave" => {
                    request.propagation = option.into()
                }
                // These are for SELinux and macOS.
                "" | "rw" | "z" | "Z" | "cached" | "delegated" | "consistent" => {}
                _ => return Err(invalid("mode", mode, "ro, rw or nocopy")),
            }
        }
        Ok(request)
    }

    fn parse_mount(&self, object: &Value) -> Result<MountRequest, ApiError> {
        let mut request = self.request(
            text(object, "Type")?,
            text(object, "Source")?,
            text(object, "Target")?,
        )?;
        request.mount.is_read_only = flag(object, "ReadOnly")?;
        request.propagation = text(field(object, "BindOptions"), "Propagation")?.into();
        let volume = field(object, "VolumeOptions");
        let driver = field(volume, "DriverConfig");
        check_driver(text(driver, "Name")?, &pairs(driver, "Options")?)?;
        request.labels = pairs(volume, "Labels")?;
        request.mount.is_nocopy = flag(volume, "NoCopy")?;
        request.mount.subpath = join_path("", text(volume, "Subpath")?);
        if request.mount.subpath.contains(':') {
            return Err(invalid(
                "subpath",
                &request.mount.subpath,
                "a path without a colon",
            ));
        }
        if let MountSource::Tmpfs { size, mode } = &mut request.mount.source {
            let options = field(object, "TmpfsOptions");
            *size = u64::try_from(number(options, "SizeBytes")?)
                .ok()
                .filter(|it| *it > 0);
            *mode = u32::try_from(number(options, "Mode")?)
                .ok()
                .filter(|it| *it > 0);
            if !list(options, "Options")?.is_empty() {
                return Err(ApiError::bad_request(
                    "TmpfsOptions.Options is not supported; use --tmpfs PATH:OPTIONS",
                ));
            }
        }
        Ok(request)
    }

    fn request(&self, kind: &str, source: &str, target: &str) -> Result<MountRequest, ApiError> {
        let mount = Mount {
            source: match (kind, source) {
                ("bind", _) => MountSource::Bind(self.relative_source(absolute_path(source)?)),
                ("volume", "") => MountSource::Anonymous,
                ("volume", _) => MountSource::Volume(source.into()),
                ("tmpfs", "") => MountSource::Tmpfs {
                    size: None,
                    mode: None,
                },
                _ => {
                    return Err(invalid(
                        "mount type",
                        kind,
                        "volume, bind, or tmpfs without a source",
                    ));
                }
            },
            target: absolute_path(target)?,
            is_read_only: false,
            subpath: String::new(),
            is_nocopy: false,
        };
        Ok(MountRequest {
            mount,
            source: source.into(),
            mode: String::new(),
            propagation: String::new(),
            labels: Vec::new(),
        })
    }

    fn relative_source(&self, path: String) -> String {
        let directory = self.working_directory.trim_end_matches('/');
        match path.strip_prefix(directory) {
            Some("") => String::new(),
            Some(rest) if rest.starts_with('/') && !directory.is_empty() => rest[1..].into(),
            _ => path,
        }
    }
}

fn absolute_path(path: &str) -> Result<String, ApiError> {
    let clean = join_path("", path);
    if !clean.starts_with('/') || clean == "/" || clean.contains([':', '\0']) {
        return Err(invalid(
            "mount path",
            path,
            "an absolute path below /, without a colon",
        ));
    }
    Ok(clean)
}

fn invalid(what: &str, text: &str, expected: &str) -> ApiError {
    ApiError::bad_request(format!(
        "invalid {what} \"{}\"; expected {expected}",
        excerpt(text)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn sources_below_the_working_directory_are_relative() {
        let body = json!({
            "Labels": { WORKING_DIRECTORY_LABEL: "/a/shop" },
            "HostConfig": {
                "Binds": ["/a/shop:/1", "/a/shop/x/:/2:ro,z", "/a/shop2:/3", "/a/shop/../y:/4"],
                "Mounts": [{ "Type": "bind", "Source": "/a/shop/key", "Target": "/run/secrets/key" }],
            },
        });
        let mounts = MountRequests::parse(&body).unwrap().mounts;
        assert_eq!(
            Vec::from_iter(mounts.into_iter().map(|it| it.mount.source)),
            ["", "x", "/a/shop2", "/a/y", "key"].map(|it| MountSource::Bind(it.into()))
        );
    }

    #[test]
    fn what_cannot_be_honoured_is_refused() {
        for host in [
            json!({ "Binds": ["a:/a:rx"] }),
            json!({ "Binds": ["a:a"] }),
            json!({ "Binds": ["a:/a"], "Tmpfs": { "/a/": "" } }),
            json!({ "Mounts": [{ "Type": "image", "Source": "a", "Target": "/a" }] }),
            json!({ "Mounts": [{ "Type": "volume", "Target": "/a:external" }] }),
            json!({ "Mounts": [{ "Type": "volume", "Target": "/a",
                "VolumeOptions": { "DriverConfig": { "Options": { "type": "nfs" } } } }] }),
        ] {
            assert!(
                MountRequests::parse(&json!({ "HostConfig": host })).is_err(),
                "{host}"
            );
        }
    }
}
