//! What a create request asks for beyond the container's specification.
//!
//! A `ServiceSpec` says how a container runs, but not how its client has put that: which host ports the client has left
//! open, for example, or which volumes it has mounted by name. Clients such as Compose and Ansible also compare the
//! answer of inspect with their request, and replace the container if even a spelling differs.
//!
//! These settings are stored with each container, and count against its owner's share of the configuration. So a field
//! that is empty is not stored.

use crate::json::JsonText;
use crate::mounts::RequestedMounts;
use crate::ports::RequestedPorts;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::sorted::SortedMap;
use serde::{Deserialize, Serialize};

/// All fields are empty for a container that no Docker client has created.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct RequestedSettings {
    /// The image as the client has named it, which may be an ID.
    #[serde(skip_serializing_if = "is_default")]
    pub image: Option<String>,
    /// `CpuQuota`. If it is positive, the container's share of the processors is this part of `cpu_period_us`.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) cpu_quota_us: i64,
    /// `CpuPeriod`, or 0 for the default. An update may change the period without naming the quota again.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) cpu_period_us: i64,
    /// The container's first network, `none`, or `container:NAME` if it shares the network of another container.
    #[serde(skip_serializing_if = "is_default")]
    pub network_mode: Option<String>,
    /// The links of `HostConfig`: names of containers, each with its alias.
    #[serde(skip_serializing_if = "is_default")]
    pub links: Vec<(String, String)>,
    /// The `DriverOpts` of the container's endpoints, by the key of the network. They have no effect.
    #[serde(skip_serializing_if = "is_default")]
    pub driver_options: SortedMap<String, SortedMap<String, String>>,
    #[serde(skip_serializing_if = "is_default")]
    pub ports: RequestedPorts,
    #[serde(skip_serializing_if = "is_default")]
    pub mounts: RequestedMounts,
    /// The fields of `Config` and `HostConfig` that inspect would otherwise omit or spell differently, by their names.
    /// They have no effect on the container.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) spellings: SortedMap<String, JsonText>,
}

impl RequestedSettings {
    /// The memory that the texts and lists take.
    pub fn size_bytes(&self) -> usize {
        let Self {
            image,
            network_mode,
            links,
            driver_options,
            ports,
            mounts,
            spellings,
            cpu_quota_us: _,
            cpu_period_us: _,
        } = self;
        let mut bytes = ports.size_bytes() + mounts.size_bytes();
        for text in image.iter().chain(network_mode) {
            bytes += text_bytes(text);
        }
        for (target, alias) in links {
            bytes += text_bytes(target) + text_bytes(alias);
        }
        for (network, options) in driver_options {
            bytes += text_bytes(network) + map_bytes(options);
        }
        for (name, spelling) in spellings {
            bytes += text_bytes(name) + text_bytes(spelling.as_str());
        }
        bytes
    }
}

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The memory that a `String` with this text takes.
pub(crate) const fn text_bytes(text: &str) -> usize {
    size_of::<String>() + text.len()
}

pub(crate) fn map_bytes(map: &SortedMap<String, String>) -> usize {
    let pairs = map.iter();
    pairs
        .map(|(key, value)| text_bytes(key) + text_bytes(value))
        .sum()
}
