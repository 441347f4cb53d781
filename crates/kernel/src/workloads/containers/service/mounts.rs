//! The value of `--volume`: which part of a volume appears where.

use crate::workloads::containers::project::{ProjectName, directory_volume};
use crate::workloads::containers::service::settings::ContainerSettings;
use crate::workloads::name::{self, Name};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use rayos_compose::model::{Mount, MountSource};
use rayos_compose::project_path;
use rayos_fat::files::FileOwner;

const SUBPATH_BYTES_MAX: usize = 512;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VolumeMount {
    pub volume: Name,
    pub path: String,
    /// The file or directory of the volume that is mounted, or empty for the whole volume. The path is relative, and
    /// has no `.` or `..`.
    pub subpath: String,
    pub is_read_only: bool,
    /// Whether a new volume starts empty, even if the image has files at `path`.
    pub is_nocopy: bool,
    /// Whether a new volume starts empty, even if the exchange partition (the FAT partition that `ls` shows) has a
    /// directory of the volume's name.
    pub is_noimport: bool,
    /// Whether the volume does not belong to the container's project, although its name has the project's prefix.
    pub is_external: bool,
    /// Whether the other containers of the pod do not inherit this mount.
    pub is_private: bool,
}

impl VolumeMount {
    /// Parses `NAME[/SUBPATH]:PATH[:OPTIONS]`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (source, rest) = text.split_once(':')?;
        let (path, options) = rest.split_once(':').unwrap_or((rest, "rw"));
        let (volume, subpath) = source.split_once('/').unwrap_or((source, ""));
        let is_inside = subpath.is_empty() || is_subpath(subpath);
        if !path.starts_with('/') || !is_inside {
            return None;
        }

        let mut mount = Self {
            volume: name::parse(volume)?,
            path: path.into(),
            subpath: subpath.into(),
            ..Self::default()
        };
        for option in options.split(',') {
            match option {
                "rw" => {}
                "ro" => mount.is_read_only = true,
                "nocopy" => mount.is_nocopy = true,
                "noimport" => mount.is_noimport = true,
                "external" => mount.is_external = true,
                "private" => mount.is_private = true,
                _ => return None,
            }
        }
        Some(mount)
    }

    pub(crate) fn bind(
        project: &ProjectName,
        source: &str,
        target: &str,
        is_read_only: bool,
    ) -> Result<Self, String> {
        Ok(Self {
            volume: directory_volume(project)?,
            path: target.into(),
            subpath: project_path(source),
            is_read_only,
            is_nocopy: true,
            is_private: true,
            ..Self::default()
        })
    }

    pub(crate) fn has_source_of(&self, other: &Self) -> bool {
        self.volume == other.volume && self.subpath == other.subpath
    }
}

/// Translates a bind mount or a tmpfs of a Compose file into an option of `containers run` and its value. Returns
/// `None` for other mounts, and for binds of the host's system data, which need no option.
pub(crate) fn mount_option(
    project: &ProjectName,
    mount: &Mount,
) -> Result<Option<(&'static str, String)>, String> {
    let target = &mount.target;
    let access = if mount.is_read_only { "ro" } else { "rw" };
    Ok(match &mount.source {
        MountSource::Tmpfs { size, mode } => {
            let mut text = format!("{target}:{access}");
            text.extend(size.map(|it| format!(",size={it}")));
            text.extend(mode.map(|it| format!(",mode={it:o}")));
            Some(("--tmpfs", text))
        }
        MountSource::Bind(path) if mount.is_time_zone() => {
            Some(("--volume", format!("{path}:{target}:{access}")))
        }
        MountSource::Bind(path) if !mount.is_system_data() => {
            let bind = VolumeMount::bind(project, path, target, mount.is_read_only)?;
            Some(("--volume", bind.to_string()))
        }
        _ => None,
    })
}

/// Whether `text` is a relative path without empty, `.` or `..` components, and within the length limit.
pub(crate) fn is_subpath(text: &str) -> bool {
    let is_name = |part: &str| !matches!(part, "" | "." | "..") && !part.contains('\0');
    text.len() <= SUBPATH_BYTES_MAX && text.split('/').all(is_name)
}

impl fmt::Display for VolumeMount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.volume)?;
        if !self.subpath.is_empty() {
            write!(f, "/{}", self.subpath)?;
        }
        write!(f, ":{}", self.path)?;
        let mut separator = ':';
        for (option, is_set) in [
            ("ro", self.is_read_only),
            ("nocopy", self.is_nocopy),
            ("noimport", self.is_noimport),
            ("external", self.is_external),
            ("private", self.is_private),
        ] {
            if is_set {
                write!(f, "{separator}{option}")?;
                separator = ',';
            }
        }
        Ok(())
    }
}

impl ContainerSettings {
    /// Marks a mount as `noimport` if `author` may not read the directory from which its volume would be filled. A
    /// volume that the `previous` settings imported stays allowed.
    pub(crate) fn restrict_imports(&mut self, author: FileOwner, previous: Option<&Self>) {
        let imported = Vec::from_iter(previous.into_iter().flat_map(Self::imported_volumes));
        let may_import = |name: &Name| author.may_read(name) || imported.contains(&name);
        for mount in &mut self.volumes {
            mount.is_noimport |= !may_import(&mount.volume);
        }
    }

    /// Returns the names of the volumes that start with a copy of a directory.
    pub(crate) fn imported_volumes(&self) -> impl Iterator<Item = &Name> {
        let imported = self.volumes.iter().filter(|it| !it.is_noimport);
        imported.map(|it| &it.volume)
    }

    /// Returns the names of the container's volumes, without duplicates.
    pub(crate) fn volume_names(&self) -> Vec<&Name> {
        let mut names = Vec::new();
        for VolumeMount { volume, .. } in &self.volumes {
            if !names.contains(&volume) {
                names.push(volume);
            }
        }
        names
    }

    /// Returns a volume that both `self` and `other` mount.
    pub(crate) fn common_volume(&self, other: &Self) -> Option<&Name> {
        let mut names = self.volumes.iter().map(|it| &it.volume);
        names.find(|name| other.volumes.iter().any(|it| it.volume == **name))
    }
}
