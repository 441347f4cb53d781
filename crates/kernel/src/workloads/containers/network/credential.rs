//! A container's access to the key-value store and to S3 on its own node.
//!
//! A container logs in to both servers with a *credential*: a user name and a secret, which it gets in environment
//! variables.
//!
//! A new credential is generated each time the container starts. It stays the same if the running program migrates to
//! another node, and becomes invalid when the program ends. It is kept only in memory, so creating it needs no quorum
//! of the cluster, and no export or backup contains it.

use crate::cluster::kv::REDIS_PORT;
use crate::security::Security;
use crate::security::accounts::WorkloadCredential;
use crate::subsystem::KernelContext;
use crate::workloads::containers::Lookup;
use crate::workloads::containers::container::Container;
use crate::workloads::containers::service::settings::ContainerSettings;
use alloc::format;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::digest::{Hex, sha256};
use rayos_diststore::s3;
use rayos_socket::packet::Endpoint;
use rayos_wasi::StoreAccess;

/// The address to which the host names `store` and `s3` resolve. It is the same on every node, so a program may cache
/// it across a migration.
pub(super) const NODE_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));

impl ContainerSettings {
    /// Returns the host name and port of the key-value store and of S3, each only if the container may use it.
    fn node_services(&self) -> impl Iterator<Item = (&'static str, u16)> {
        let security = &self.spec.security;
        let store = (!security.key_prefixes.is_empty()).then_some(("store", REDIS_PORT));
        let objects = (!security.buckets.is_empty()).then_some(("s3", s3::PORT));
        store.into_iter().chain(objects)
    }

    pub(crate) fn needs_credential(&self) -> bool {
        self.node_services().next().is_some()
    }

    pub(super) fn resolve_node_service(&self, host: &str) -> Option<IpAddr> {
        self.node_services()
            .any(|(name, _)| name == host)
            .then_some(NODE_ADDRESS)
    }

    pub(super) fn is_node_service(&self, to: Endpoint) -> bool {
        to.address == NODE_ADDRESS && self.node_services().any(|(_, port)| port == to.port)
    }
}

impl Container {
    /// Returns the source address for a connection to the node's store or S3, or `None` if `to` is neither.
    ///
    /// Each tenant (the identity that a container runs as) gets a different source address. Failed logins are throttled
    /// by address, so one tenant's wrong passwords then do not slow down the logins of other tenants.
    pub(super) fn node_service_source(&self, to: Endpoint) -> Option<IpAddr> {
        let address = Ipv4Addr::new(127, 1, self.tenant().index() as u8, 1);
        self.settings.is_node_service(to).then_some(address.into())
    }

    /// Registers a credential with this `secret`, and returns the environment variables that pass it to the program.
    /// They must come first in the program's environment, because a migration overwrites them by position.
    pub(crate) fn issue_credential(&mut self, secret: &str, cx: &mut KernelContext) -> Vec<String> {
        let settings = &self.settings;
        let name = format!(
            "{}~{}",
            settings.owner(),
            Hex(&sha256(&[secret.as_bytes()])[..6])
        );

        let mut variables = Vec::new();
        if !settings.spec.security.key_prefixes.is_empty() {
            variables.extend([
                format!("REDIS_URL=redis://{name}:{secret}@store:{REDIS_PORT}"),
                format!("REDIS_USERNAME={name}"),
                format!("REDIS_PASSWORD={secret}"),
            ]);
        }
        if !settings.spec.security.buckets.is_empty() {
            variables.extend([
                format!("AWS_ENDPOINT_URL=http://s3:{}", s3::PORT),
                format!("AWS_ACCESS_KEY_ID={name}"),
                format!("AWS_SECRET_ACCESS_KEY={secret}"),
                "AWS_REGION=us-east-1".into(),
            ]);
        }

        // A variable that the container's settings define takes precedence.
        for given in &settings.spec.process.environment {
            let given_name = given.split('=').next();
            variables.retain(|own| own.split('=').next() != given_name);
        }

        let credential = Rc::new(WorkloadCredential {
            name,
            secret: secret.into(),
            key_prefixes: settings.spec.security.key_prefixes.clone(),
            buckets: settings.spec.security.buckets.clone(),
        });
        self.credential = Some(credential.clone());
        cx.get_mut::<Security>().accounts.register(credential);
        variables
    }

    pub(crate) fn store_access(&self) -> Option<Arc<StoreAccess>> {
        let credential = self.credential.as_ref()?;
        Some(Arc::new(StoreAccess {
            endpoint: Endpoint {
                address: self.settings.resolve_node_service("store")?,
                port: REDIS_PORT,
            },
            user: credential.name.clone(),
            password: credential.secret.clone(),
            key_prefixes: credential.key_prefixes.clone(),
        }))
    }
}
