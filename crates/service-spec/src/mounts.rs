//! What appears in a container's file system, apart from its image.

use crate::name::{self, Name};
use crate::project::{ProjectName, directory_volume};
use crate::text::{self, TextForm, text_form};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use rayos_compose::model::{HostMount, Mount, MountSource};
use rayos_compose::{join_words, project_path, split_words};
use rayos_init_protocol::{NetworkFileSystem, NetworkMount, TmpfsMount};
use serde::{Deserialize, Serialize};

/// As `Mounts::localtime`, this stands for the zone that the cluster has when the container starts.
pub const CLUSTER_TIME_ZONE: &str = "cluster";
const SUBPATH_BYTES_MAX: usize = 512;
const FILE_NAME_BYTES_MAX: usize = 255;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Mounts {
    /// The mounts of volumes. The same volume may appear several times, at different paths.
    #[serde(rename = "volume", with = "text::list")]
    pub volumes: Vec<VolumeMount>,
    #[serde(with = "text::list")]
    pub tmpfs: Vec<TmpfsMount>,
    #[serde(rename = "secret", with = "text::list")]
    pub secrets: Vec<SecretMount>,
    #[serde(rename = "fstab", with = "text::list")]
    pub network_mounts: Vec<NetworkMount>,
    #[serde(with = "text::list")]
    pub shared: Vec<SharedMount>,
    /// The time zone that replaces that of the image: `CLUSTER_TIME_ZONE`, or a name such as `Europe/Berlin`.
    pub localtime: Option<String>,
    /// Whether the container sees the modules of its Linux in `/lib/modules`.
    #[serde(rename = "modules")]
    pub has_modules: bool,
    /// The path at which the container gets the Docker API.
    #[serde(rename = "docker-socket")]
    pub docker_socket: Option<String>,
    #[serde(rename = "read-only")]
    pub has_read_only_root: bool,
}

impl Mounts {
    /// Adds a bind mount or a tmpfs from a Compose file or a Docker API request. A mount of a volume is ignored,
    /// because only the caller can resolve the volume's name.
    ///
    /// There is no host file system to bind, so a bind mount becomes a mount of a path in the volume that holds the
    /// files of `project`. A `HostMount` gets its stand-in instead, except for a device, which is left to the caller.
    pub fn add_bind_or_tmpfs(
        &mut self,
        project: &ProjectName,
        mount: &Mount,
    ) -> Result<(), String> {
        let target = &mount.target;
        let tmpfs = |size, mode| {
            let tmpfs = TmpfsMount::new(target, mount.is_read_only, size, mode);
            tmpfs.ok_or_else(|| format!("invalid tmpfs at {target}"))
        };

        match (mount.host_mount(), &mount.source) {
            (Some(HostMount::TimeZone(Some(zone))), _) => self.localtime = Some(zone.into()),
            (Some(HostMount::TimeZone(None)), _) => {
                self.localtime
                    .get_or_insert_with(|| CLUSTER_TIME_ZONE.into());
            }
            (Some(HostMount::SharedMemory), _) => self.tmpfs.push(tmpfs(None, Some(0o1777))?),
            (Some(HostMount::Modules), _) => self.has_modules = true,
            (Some(HostMount::DockerSocket), _) => self.docker_socket = Some(target.clone()),
            (None, MountSource::Tmpfs { size, mode }) => self.tmpfs.push(tmpfs(*size, *mode)?),
            (None, MountSource::Bind(path)) => {
                let bind = VolumeMount::bind(project, path, target, mount.is_read_only)?;
                self.volumes.push(bind);
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns the names of the volumes, without duplicates.
    pub fn volume_names(&self) -> Vec<&Name> {
        let mut names = Vec::new();
        for VolumeMount { volume, .. } in &self.volumes {
            if !names.contains(&volume) {
                names.push(volume);
            }
        }
        names
    }

    /// Returns the names of the volumes that may be filled from the node's FAT partition. When such a volume is
    /// created, it gets a copy of the partition's directory of the same name, if that directory exists.
    pub fn imported_volumes(&self) -> impl Iterator<Item = &Name> {
        let imported = self.volumes.iter().filter(|it| !it.is_noimport);
        imported.map(|it| &it.volume)
    }

    /// Returns a volume that both `self` and `other` mount.
    pub fn common_volume(&self, other: &Self) -> Option<&Name> {
        let mut names = self.volumes.iter().map(|it| &it.volume);
        names.find(|name| other.volumes.iter().any(|it| it.volume == **name))
    }
}

text_form!(
    TmpfsMount,
    "a new mount point and options of tmpfs, such as /tmp:size=16m,mode=1777,exec"
);

impl TextForm for NetworkMount {
    const EXPECTED: &str =
        "a line of fstab for nfs or cifs, such as 'nas:/media /media nfs vers=4'";

    fn parse_text(text: &str) -> Option<Self> {
        let mut words = split_words(text).ok()?.into_iter();
        let mount = Self {
            device: words.next()?,
            path: words.next()?,
            file_system: NetworkFileSystem::parse(&words.next()?)?,
            options: words.next().unwrap_or_default(),
        };
        let subdirectory = mount.subdirectory();
        let has_valid_paths =
            is_absolute_path(&mount.path) && (subdirectory.is_empty() || is_subpath(&subdirectory));
        let is_valid = has_valid_paths && mount.host().is_some() && !text.contains('\0');
        (is_valid && words.next().is_none()).then_some(mount)
    }

    fn to_text(&self) -> String {
        let mut words =
            Vec::from([&self.device, &self.path, self.file_system.name()].map(String::from));
        if !self.options.is_empty() {
            words.push(self.options.clone());
        }
        join_words(&words)
    }
}

/// The mount of a shared path, or of a file or directory in it. What serves the path is looked up at each start.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SharedMount {
    pub source: String,
    pub path: String,
    pub is_read_only: bool,
}

impl SharedMount {
    /// Parses `SOURCE:PATH[:ro]`.
    pub fn parse(text: &str) -> Option<Self> {
        let paths = text.strip_suffix(":ro");
        let (source, path) = paths.unwrap_or(text).split_once(':')?;
        let is_valid = is_absolute_path(source) && is_absolute_path(path) && !path.contains(':');
        is_valid.then(|| Self {
            source: source.into(),
            path: path.into(),
            is_read_only: paths.is_some(),
        })
    }
}

impl fmt::Display for SharedMount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let suffix = if self.is_read_only { ":ro" } else { "" };
        write!(f, "{}:{}{suffix}", self.source, self.path)
    }
}

text_form!(
    SharedMount,
    "a shared path and its mount point, such as /mnt/media:/media"
);

/// Whether `text` is a slash and a valid subpath.
pub fn is_absolute_path(text: &str) -> bool {
    text.strip_prefix('/').is_some_and(is_subpath)
}

/// Returns the rest of `path`, if it is `directory` or lies in it. For example, `/a/b/c` in `/a` gives `b/c`.
pub fn relative_to<'a>(path: &'a str, directory: &str) -> Option<&'a str> {
    match path.strip_prefix(directory)? {
        "" => Some(""),
        rest => rest.strip_prefix('/'),
    }
}

/// The mount of a volume, or of a file or directory in it, at `path` in a container.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VolumeMount {
    pub volume: Name,
    pub path: String,
    /// The file or directory of the volume that is mounted, or empty for the whole volume. The path is relative, and
    /// has no `.` or `..`.
    pub subpath: String,
    pub is_read_only: bool,
    /// Docker's `nocopy`: if set, the files that the image has at `path` are not copied into a new volume.
    pub is_nocopy: bool,
    /// Normally a new volume gets a copy of the directory with the same name on the node's FAT partition, if there is
    /// one. If this is set, that directory is not copied.
    pub is_noimport: bool,
    /// Set if the volume's name has the prefix of the container's project, such as `shop-`, but the volume does not
    /// belong to that project.
    pub is_external: bool,
    /// The containers of a pod (a group that runs together on one node) normally get each other's volume mounts. If
    /// this is set, the mount appears only in this container.
    pub is_private: bool,
}

impl VolumeMount {
    /// Parses `NAME[/SUBPATH]:PATH[:OPTIONS]`.
    pub fn parse(text: &str) -> Option<Self> {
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

    pub fn bind(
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

    pub fn has_source_of(&self, other: &Self) -> bool {
        self.volume == other.volume && self.subpath == other.subpath
    }
}

/// Whether `text` is a relative path without empty, `.` or `..` components, and within the length limit.
pub fn is_subpath(text: &str) -> bool {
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

text_form!(
    VolumeMount,
    "a name and its mount point, such as data:/data"
);

/// A secret that appears as a file in the container. `file` is a name in `/run/secrets`, or an absolute path.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SecretMount {
    pub name: Name,
    pub file: String,
}

impl SecretMount {
    /// Parses `NAME[:FILE]`.
    pub fn parse(text: &str) -> Option<Self> {
        let (name, file) = text.split_once(':').unwrap_or((text, text));
        Self::new(name, file)
    }

    /// Returns the mount of the secret `name` at `file`, which is a name in `/run/secrets` or an absolute path.
    pub fn new(name: &str, file: &str) -> Option<Self> {
        let is_file_name = |it: &str| is_subpath(it) && !it.contains('/');
        let short = file
            .strip_prefix("/run/secrets/")
            .filter(|it| is_file_name(it));
        let file = short.unwrap_or(file);
        let is_valid = is_file_name(file) || file.strip_prefix('/').is_some_and(is_subpath);
        if !is_valid || file.len() > FILE_NAME_BYTES_MAX {
            return None;
        }
        Some(Self {
            name: name::parse(name)?,
            file: file.into(),
        })
    }
}

impl fmt::Display for SecretMount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.file == self.name.as_str() {
            return f.write_str(&self.file);
        }
        write!(f, "{}:{}", self.name, self.file)
    }
}

text_form!(
    SecretMount,
    "the name of a secret, and optionally that of its file in /run/secrets, or an absolute path"
);
