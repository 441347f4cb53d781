//! The volume in this node's pool that holds its replicas.
//!
//! It is as large as the address space and sparse, so its block map is the only index, and none is kept in memory.

use crate::subsystem::Machine;
use alloc::vec::Vec;
use rayos_base::buffer::Buffer;
use rayos_block::IoPriority;
use rayos_objects::chunk::{BLOCK_BYTES, CHUNKS, STORED_BLOCKS};
use rayos_objects::map::PlacementMap;
use rayos_objects::node::{ObjectNode, ReplicaIo, ReplicaIoKind, ReplicaIoSender};
use rayos_objects::peer::{ChunkError, ReplicaDiskStatus};
use rayos_objects::replica::LOCKS_MAX;
use rayos_volumes::{
    DamageKind, VolumeCaller, VolumeChange, VolumeDamage, VolumeDone, VolumeError, VolumeId,
    VolumeKind, VolumeName, VolumeOperation, VolumeRequest, VolumeState, Volumes,
};

const STORED_BYTES: usize = STORED_BLOCKS as usize * BLOCK_BYTES;

#[derive(Default)]
pub struct ReplicaVolume {
    /// The volume, and its disk ID in the map.
    volume: Option<(VolumeId, u32)>,
    /// A disk that is unwritable because a page of its block map is damaged.
    broken: Option<u32>,
    /// Allocated on first use, then reused.
    buffers: Vec<Buffer>,
    replies: [Option<ReplicaIoSender>; LOCKS_MAX],
}

pub fn volume_name(map: &PlacementMap) -> VolumeName {
    VolumeName::format(format_args!("diststore-{:08x}", map.id))
}

impl ReplicaVolume {
    /// Finds or creates the volume, and updates the node's disk status.
    pub fn refresh(&mut self, node: &ObjectNode, volumes: &mut Volumes) {
        let (name, pool, mut used_bytes) = (volume_name(&node.map()), volumes.view(), None);
        volumes.visit_volumes(&mut |it| {
            if *it.name == name && !matches!(it.state, VolumeState::Created | VolumeState::Deleted)
            {
                used_bytes = Some(it.referenced_bytes);
            }
        });
        let found = volumes.volume_named(&name).ok().zip(volumes.pool_id());
        if found.is_none()
            && let Ok(change) = volumes.change(VolumeChange::Create {
                name,
                kind: VolumeKind::Block,
                bytes: CHUNKS * STORED_BYTES as u64,
            })
        {
            volumes.forget_change(change);
        }
        let found = found.map(|(volume, pool)| (volume, volume.id ^ pool as u32));
        if core::mem::replace(&mut self.volume, found) != found {
            node.state().replica.damaged.clear();
        }
        node.state().own.disk =
            found
                .zip(used_bytes)
                .map(|((_, id), used_bytes)| ReplicaDiskStatus {
                    id,
                    is_writable: pool.lost_pages == 0 && self.broken != Some(id),
                    used_bytes,
                    free_bytes: pool.free_bytes,
                });
    }

    /// Submits queued disk requests; returns whether any was dequeued.
    pub fn submit(
        &mut self,
        node: &ObjectNode,
        volumes: &mut Volumes,
        machine: &mut dyn Machine,
    ) -> bool {
        let (mut state, mut has_progress) = (node.state(), false);
        while volumes.space() > 0
            && let Some(number) = self.replies.iter().position(Option::is_none)
            && let Some((
                ReplicaIo {
                    disk,
                    blocks,
                    operation,
                },
                reply,
            )) = state.replica.disk_requests.pop_front()
        {
            has_progress = true;
            let volume = self.volume.filter(|it| it.1 == disk);
            let mut take_buffer = || {
                self.buffers
                    .pop()
                    .or_else(|| machine.take_buffer(STORED_BYTES))
            };
            let Some((volume, mut buffer)) = volume.and_then(|it| Some((it.0, take_buffer()?)))
            else {
                node.tasks.notify();
                continue;
            };
            let operation = match operation {
                ReplicaIoKind::Read => VolumeOperation::Read,
                ReplicaIoKind::Discard => VolumeOperation::Discard,
                ReplicaIoKind::Write(bytes) => {
                    buffer.bytes_mut()[..bytes.len()].copy_from_slice(&bytes);
                    VolumeOperation::Write { is_synced: true }
                }
            };
            self.replies[number] = Some(reply);
            let request = VolumeRequest {
                volume,
                caller: VolumeCaller::Replica,
                tag: number as u64,
                operation,
                block: blocks.start,
                blocks: blocks.end - blocks.start,
                data: Some(buffer),
                priority: IoPriority::DEFAULT,
            };
            if let Err((error, request)) = volumes.submit(request) {
                volumes.distributed.replica_done.push(VolumeDone {
                    request,
                    result: Err(error),
                });
            }
        }
        has_progress
    }

    pub fn on_done(&mut self, VolumeDone { request, result }: VolumeDone) {
        let result = match (result, &request.data, request.operation) {
            (Ok(()), Some(data), VolumeOperation::Read) => {
                Ok(data.bytes()[..request.blocks as usize * BLOCK_BYTES].into())
            }
            (Ok(()), ..) => Ok(Vec::new()),
            (
                Err(VolumeError::Damaged {
                    damage: VolumeDamage { kind, .. },
                }),
                _,
                operation,
            ) => {
                if matches!(kind, DamageKind::Map(_)) || operation != VolumeOperation::Read {
                    self.broken = self
                        .volume
                        .filter(|it| it.0 == request.volume)
                        .map(|it| it.1);
                }
                Err(ChunkError::Damaged)
            }
            (Err(VolumeError::NoSpace), ..) => Err(ChunkError::Full),
            (Err(_), ..) => Err(ChunkError::Unavailable),
        };
        self.buffers.extend(request.data);
        if let Some(reply) = self.replies[request.tag as usize].take() {
            reply.send(result);
        }
    }
}
