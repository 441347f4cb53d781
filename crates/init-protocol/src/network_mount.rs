//! Mounts of NFS and CIFS shares, which the container's own Linux makes.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

pub const NFS_PORT: u16 = 2049;
/// As the command of a container with `has_init`, this and a directory make the container an NFS server.
pub const SERVE_NFS_OPTION: &str = "--serve-nfs";

/// Names the directory of the share that is mounted in place of its root.
const SUBDIRECTORY_OPTION: &str = "X-mount.subdir";
/// The options of mount(8) that are not for the file system's driver.
const USER_SPACE_OPTIONS: &str = "defaults auto noauto nofail _netdev user users bg fg rw ro exec noexec suid nosuid \
    dev nodev atime noatime nodiratime relatime";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NetworkFileSystem {
    Nfs,
    Nfs4,
    Cifs,
}

impl NetworkFileSystem {
    pub fn parse(name: &str) -> Option<Self> {
        match name {
            "nfs" => Some(Self::Nfs),
            "nfs4" => Some(Self::Nfs4),
            "cifs" | "smb3" => Some(Self::Cifs),
            _ => None,
        }
    }

    pub const fn name(self) -> &'static str {
        match self {
            Self::Nfs => "nfs",
            Self::Nfs4 => "nfs4",
            Self::Cifs => "cifs",
        }
    }
}

/// A line of fstab(5).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkMount {
    /// `HOST:/EXPORT` or `//HOST/SHARE`. As with Docker, the option `addr` may give the host.
    pub device: String,
    pub path: String,
    pub file_system: NetworkFileSystem,
    /// Separated by commas.
    pub options: String,
}

impl NetworkMount {
    fn parsed_options(&self) -> impl Iterator<Item = (&str, Option<&str>)> {
        let options = self.options.split(',').filter(|it| !it.is_empty());
        options.map(|it| match it.split_once('=') {
            Some((key, value)) => (key, Some(value)),
            None => (it, None),
        })
    }

    fn option(&self, wanted: &[&str]) -> Option<&str> {
        let options = self.parsed_options();
        options.filter(|(key, _)| wanted.contains(key)).last()?.1
    }

    /// Returns the mount of this share's directory `subpath` at `path`.
    #[must_use]
    pub fn mounted_at(mut self, path: &str, subpath: &str, is_read_only: bool) -> Self {
        self.path = path.into();
        if is_read_only {
            self.add_option("ro");
        }
        if !subpath.is_empty() {
            // A comma would end the option.
            let subpath = subpath.replace('\\', "\\134").replace(',', "\\054");
            self.add_option(&format!("{SUBDIRECTORY_OPTION}={subpath}"));
        }
        self
    }

    pub fn add_option(&mut self, option: &str) {
        if !self.options.is_empty() {
            self.options.push(',');
        }
        self.options += option;
    }

    /// Adds the options of `old` whose keys this mount lacks, except the address of another server.
    ///
    /// They come first, because the last of two opposites such as `hard` and `soft` counts. If all options of this
    /// mount hold already, the old order stays, because a changed mount restarts its containers.
    pub fn inherit_options(&mut self, old: &Self) {
        let has_moved = self.host_in_device() != old.host_in_device();
        if !has_moved && self.options.split(',').all(|it| old.is_in_effect(it)) {
            self.options.clone_from(&old.options);
            return;
        }

        let is_kept = |option: &&str| {
            let key = option.split_once('=').map_or(*option, |it| it.0);
            let is_replaced = self.parsed_options().any(|it| it.0 == key);
            !is_replaced && !(has_moved && matches!(key, "addr" | "ip"))
        };
        let kept = old.options.split(',').filter(is_kept);
        let all = kept
            .chain([self.options.as_str()])
            .filter(|it| !it.is_empty());
        self.options = Vec::from_iter(all).join(",");
    }

    /// Whether the mount has this option, and no later option overrides it.
    fn is_in_effect(&self, option: &str) -> bool {
        let mut options = self.options.split(',');
        options.rfind(|it| setting_of(it) == setting_of(option)) == Some(option)
    }

    fn host_in_device(&self) -> Option<&str> {
        Some(match self.file_system {
            NetworkFileSystem::Cifs => self.device.strip_prefix("//")?.split_once('/')?.0,
            _ => self.device.split_once(":/")?.0,
        })
    }

    /// The name or address of the server. Returns `None` if the mount names none, or has no valid device.
    pub fn host(&self) -> Option<&str> {
        let in_device = self.host_in_device()?;
        let host = self.option(&["addr", "ip"]).unwrap_or(in_device);
        Some(host).filter(|it| !it.is_empty())
    }

    pub fn is_read_only(&self) -> bool {
        let modes = self.parsed_options().map(|(key, _)| key);
        modes.filter(|it| matches!(*it, "ro" | "rw")).last() == Some("ro")
    }

    pub fn subdirectory(&self) -> String {
        let escaped = self.option(&[SUBDIRECTORY_OPTION]).unwrap_or_default();
        escaped.replace("\\054", ",").replace("\\134", "\\")
    }

    /// Returns the parameters for Linux's driver, given the server's address. This is the work of mount.nfs(8) and
    /// mount.cifs(8).
    pub fn driver_options(&self, address: &str) -> Vec<(&str, Option<String>)> {
        let is_for_driver = |key: &str| {
            let is_comment = key.starts_with("x-") || key.starts_with("X-");
            let is_generic = USER_SPACE_OPTIONS.split_whitespace().any(|it| it == key);
            !is_comment && !is_generic && !matches!(key, "addr" | "ip")
        };
        let own = self.parsed_options().filter(|(key, _)| is_for_driver(key));
        let mut options = Vec::from_iter(own.map(|(key, value)| (key, value.map(String::from))));

        let source = match self.device.strip_prefix(':') {
            Some(export) => format!("{address}:{export}"),
            None => self.device.clone(),
        };
        options.extend([("source", Some(source)), ("addr", Some(address.into()))]);

        // With fsconfig(2), unlike mount(2), Linux has no default for the version.
        let mut flags = options.iter().filter_map(|(key, _)| key.strip_prefix('v'));
        let as_flag = flags.find(|it| it.starts_with(['3', '4']));
        let chosen = self.option(&["vers", "nfsvers"]).or(as_flag);
        let version = match self.file_system {
            NetworkFileSystem::Cifs => return options,
            NetworkFileSystem::Nfs => chosen.unwrap_or("3"),
            NetworkFileSystem::Nfs4 => chosen.unwrap_or("4"),
        };
        if chosen.is_none() {
            options.push(("vers", Some(version.into())));
        }

        // The locks of NFS 3 need rpc.statd, and a way for the server to call back. They stay within the sandbox.
        if !version.starts_with('4') {
            options.push(("nolock", None));
        }
        options
    }
}

/// Returns a name that an option shares with those that override it; see nfs(5) and mount.cifs(8).
fn setting_of(option: &str) -> &str {
    let key = option.split_once('=').map_or(option, |it| it.0);
    match key.strip_prefix("no").unwrap_or(key) {
        "rw" => "ro",
        "soft" | "softerr" => "hard",
        "async" => "sync",
        "tcp" | "udp" | "rdma" => "proto",
        "nfsvers" | "v3" | "v4" | "v4.0" | "v4.1" | "v4.2" => "vers",
        "ip" => "addr",
        "user" => "username",
        "pass" => "password",
        "dom" | "workgroup" => "domain",
        name => name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mount(file_system: &str, device: &str, options: &str) -> NetworkMount {
        NetworkMount {
            device: device.into(),
            path: "/media".into(),
            file_system: NetworkFileSystem::parse(file_system).unwrap(),
            options: options.into(),
        }
    }

    #[test]
    fn the_server_is_named_by_the_device_or_by_an_option() {
        assert_eq!(mount("nfs", "nas:/media", "").host(), Some("nas"));
        assert_eq!(
            mount("nfs", ":/media", "rw,addr=10.0.0.2").host(),
            Some("10.0.0.2")
        );
        assert_eq!(
            mount("cifs", "//nas/media", "username=a").host(),
            Some("nas")
        );
        assert_eq!(mount("nfs", ":/media", "rw").host(), None);
        assert_eq!(mount("cifs", "nas", "addr=nas").host(), None);
    }

    #[test]
    fn options_are_inherited_by_key_and_an_address_only_for_the_same_server() {
        let old = mount("cifs", "//nas/a", "user=me,vers=2.0,ip=10.0.0.2,hard");
        for (device, options, merged) in [
            ("//nas/b", "vers=3.0", "user=me,ip=10.0.0.2,hard,vers=3.0"),
            ("//other/a", "", "user=me,vers=2.0,hard"),
        ] {
            let mut new = mount("cifs", device, options);
            new.inherit_options(&old);
            assert_eq!(new.options, merged);
        }
    }

    #[test]
    fn options_that_hold_already_change_nothing() {
        let old = mount("nfs", "nas:/a", "vers=4,hard,nolock,soft,ro");
        for (options, merged) in [
            ("vers=4", "vers=4,hard,nolock,soft,ro"),
            ("soft,nolock", "vers=4,hard,nolock,soft,ro"),
            ("hard", "vers=4,nolock,soft,ro,hard"),
        ] {
            let mut new = mount("nfs", "nas:/a", options);
            new.inherit_options(&old);
            assert_eq!(new.options, merged);
        }
    }

    #[test]
    fn an_option_holds_no_longer_once_its_alias_follows() {
        let old = mount("cifs", "//nas/a", "addr=10.0.0.2,ip=10.0.0.3");
        let mut new = mount("cifs", "//nas/a", "addr=10.0.0.2");
        new.inherit_options(&old);
        assert_eq!(new.host(), Some("10.0.0.2"));
    }

    #[test]
    fn a_subdirectory_cannot_add_options() {
        let name = "a,addr=other,rw,\\054";
        let nfs = mount("nfs", "nas:/media", "").mounted_at("/a", name, true);
        assert_eq!(nfs.subdirectory(), name);
        assert_eq!(nfs.host(), Some("nas"));
        assert!(nfs.is_read_only());
    }

    #[test]
    fn linux_gets_only_the_options_of_its_driver() {
        let nfs = mount(
            "nfs",
            ":/media",
            "addr=nas,rw,noatime,x-systemd.automount,soft,timeo=30,ro",
        );
        let options = nfs.driver_options("10.0.0.2");
        let keys = Vec::from_iter(options.iter().map(|it| it.0));
        assert_eq!(keys, ["soft", "timeo", "source", "addr", "vers", "nolock"]);
        assert_eq!(options[2].1.as_deref(), Some("10.0.0.2:/media"));
        assert!(nfs.is_read_only());
    }
}
