//! The cluster's record of its key and of its members' public keys.
//!
//! Invariant: the cluster key is replaced only while every member has a registered key, so none is locked out.

use crate::Key;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::sorted::SortedMap;
use rayos_config::{Kind, Resource};
use serde::{Deserialize, Serialize};

/// A node that has missed more rotations than this can talk only to the nodes that it already knows.
const RETIRED_KEYS_MAX: usize = 16;

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterKeyring {
    /// `None` until the first rotation. Until then, each node uses the key that it was given.
    pub cluster_key: Option<Key>,
    /// Earlier cluster keys, newest first. They admit nobody.
    pub retired: Vec<Key>,
    pub rotations: u64,
    /// The number of the rotation that ends the latest rescue.
    pub rescue_rotation: Option<u64>,
    /// The seed of the SSH host key at the cluster's address. Clients pin that key, so it outlives the cluster key.
    pub host_key_seed: Option<Key>,
    pub pending_rotation: Option<RotationReason>,
    pub nodes: SortedMap<u8, NodeRegistration>,
    /// Each node's `hosts=`. The names outlive its removal, because admins still send their tokens there.
    pub api_hosts: SortedMap<u8, Vec<String>>,
}

impl Resource for ClusterKeyring {
    const KIND: Kind = Kind::singleton("cluster-keyring").internal();
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RotationReason {
    Requested,
    Removal,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRegistration {
    /// The member's identity in Raft, which changes with its disk.
    pub identity: u64,
    /// `None` until the node has registered its key.
    pub public_key: Option<Key>,
    /// A revoked key is kept so that its owner can be told of its removal.
    pub is_revoked: bool,
}

impl ClusterKeyring {
    pub fn register(&mut self, node: u8, identity: u64, public_key: Option<Key>) {
        self.nodes.insert(
            node,
            NodeRegistration {
                identity,
                public_key,
                is_revoked: false,
            },
        );
    }

    /// Records the members, given as identities by node. If one has left, a rotation becomes pending.
    pub fn set_members(&mut self, members: &SortedMap<u8, u64>) {
        for (&node, &identity) in members {
            if self
                .nodes
                .get(&node)
                .is_none_or(|it| it.identity != identity)
            {
                self.register(node, identity, None);
            }
        }
        if self
            .nodes
            .iter()
            .any(|(node, it)| !it.is_revoked && !members.contains_key(node))
        {
            self.pending_rotation = Some(RotationReason::Removal);
        }
    }

    /// The retired keys from before the latest rescue.
    pub(crate) fn superseded_keys(&self) -> &[Key] {
        let newer = self
            .rescue_rotation
            .and_then(|it| self.rotations.checked_sub(it));
        newer
            .and_then(|it| self.retired.get(it as usize..))
            .unwrap_or_default()
    }

    /// Returns the members that still depend on the cluster key.
    pub fn unregistered(&self, members: &SortedMap<u8, u64>) -> impl Iterator<Item = u8> {
        members.keys().copied().filter(|node| {
            self.nodes
                .get(node)
                .is_none_or(|it| it.identity != members[node] || it.public_key.is_none())
        })
    }

    /// Carries out the pending rotation, if that is safe, and revokes the keys of former members.
    pub fn maybe_rotate(
        &mut self,
        members: &SortedMap<u8, u64>,
        old: Key,
        new: Key,
    ) -> Option<RotationReason> {
        let is_safe = self.unregistered(members).next().is_none();
        let reason = self.pending_rotation.take_if(|_| is_safe)?;
        self.retired
            .insert(0, self.cluster_key.replace(new).unwrap_or(old));
        self.retired.truncate(RETIRED_KEYS_MAX);
        self.rotations += 1;
        for (node, registration) in &mut self.nodes {
            registration.is_revoked = !members.contains_key(node);
        }
        Some(reason)
    }
}
