//! What a container is allowed to do.

use crate::text::{self, text_form};
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use rayos_base::tenant::Tenant;
use rayos_init_protocol::is_dotted_name;
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Security {
    /// The tenant that the container runs as. A tenant is a numbered account that has rights and resource quotas. The
    /// default, `Tenant::KERNEL`, stands for "none chosen": the node then allocates a temporary tenant, which the
    /// containers of one pod share.
    #[serde(with = "text::one")]
    pub tenant: Tenant,
    /// The prefixes of the keys in the cluster's key-value store that the container may access.
    #[serde(rename = "key-prefix")]
    pub key_prefixes: Vec<String>,
    /// The S3 buckets that the container may access.
    #[serde(rename = "bucket")]
    pub buckets: Vec<String>,
    /// Names of Linux's capabilities, or `ALL`.
    #[serde(rename = "cap-add")]
    pub added_capabilities: Vec<String>,
    #[serde(rename = "cap-drop")]
    pub dropped_capabilities: Vec<String>,
    /// More supplementary groups, as names or numbers.
    #[serde(rename = "group-add")]
    pub groups: Vec<String>,
    #[serde(rename = "no-new-privileges")]
    pub forbids_new_privileges: bool,
    #[serde(rename = "sysctl", with = "text::list")]
    pub sysctls: Vec<Sysctl>,
    /// Docker's `--privileged`. The privileges end at the container's sandbox.
    #[serde(rename = "privileged")]
    pub has_all_privileges: bool,
    /// Paths from `VIRTUAL_DEVICES`.
    #[serde(rename = "device")]
    pub devices: Vec<String>,
}

impl Default for Security {
    fn default() -> Self {
        Self {
            tenant: Tenant::KERNEL,
            key_prefixes: Vec::new(),
            buckets: Vec::new(),
            added_capabilities: Vec::new(),
            dropped_capabilities: Vec::new(),
            groups: Vec::new(),
            forbids_new_privileges: false,
            sysctls: Vec::new(),
            has_all_privileges: false,
            devices: Vec::new(),
        }
    }
}

/// A Linux kernel parameter. Unlike in Docker, any key is allowed, because a parameter affects only the Linux kernel in
/// the container's sandbox, and not the node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sysctl {
    /// A name with dots, such as `net.core.somaxconn`.
    pub key: String,
    pub value: String,
}

impl Sysctl {
    /// Parses `KEY=VALUE`.
    fn parse(text: &str) -> Option<Self> {
        let (key, value) = text.split_once('=')?;
        let is_valid = is_dotted_name(key) && key.contains('.') && !value.is_empty();
        is_valid.then(|| Self {
            key: key.into(),
            value: value.into(),
        })
    }
}

impl fmt::Display for Sysctl {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}={}", self.key, self.value)
    }
}

text_form!(
    Sysctl,
    "a kernel parameter, such as net.core.somaxconn=1024"
);
