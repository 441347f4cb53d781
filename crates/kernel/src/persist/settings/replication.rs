//! Exchanges revisions with the table `config` of the store.

use super::Lookup;
use crate::cluster::kv::{self, Database, FieldCondition, SystemResult, TableUpdate};
use crate::subsystem::{CommitRequest, ConfigChange, ConfigDisk, Failure, KernelContext};
use alloc::vec::Vec;
use rayos_base::log::Level;
use rayos_base::oneshot::{Receiver, channel};
use rayos_base::time::{Duration, Instant};
use rayos_config::{ConfigProposal, ConfigReplica};
use rayos_redis::state::system::SystemError;

const TABLE: &str = "config";
/// The pause after the store has failed to take a pending revision.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Replication {
    /// The version of the table when it was last read.
    version: Option<u64>,
    /// Whether the table is older than the node's copy. That is normal while the store's log is replayed.
    is_table_behind: bool,
    in_flight: Vec<InFlight>,
    /// The result of this subsystem's own request, which publishes a pending revision or waits for the table.
    publishing: Option<Receiver<Result<bool, Failure>>>,
    not_before: Instant,
}

struct InFlight {
    request: CommitRequest,
    result: Receiver<SystemResult>,
    keeps_history: bool,
    /// Whether the revision is in force already, and thus in the timeline.
    is_pending: bool,
}

impl Replication {
    pub(super) const fn reread(&mut self) {
        self.version = None;
    }

    pub(super) fn step(&mut self, cx: &mut KernelContext) {
        // A committed revision shows membership even if the store is not running, or has lost its log.
        let is_member =
            cx.config.replica.revision() > 0 || cx.get::<Database>().is_member() == Some(true);
        cx.config.is_shared = cx.node_number().is_some() && is_member;
        self.read_table(cx, false);

        for flight in core::mem::take(&mut self.in_flight) {
            match flight.result.try_recv() {
                None => self.in_flight.push(flight),
                Some(Ok(Err(SystemError::Full))) if flight.keeps_history => {
                    self.submit(cx, flight.request, false)
                }
                Some(Ok(result)) => {
                    if matches!(result, Ok(true))
                        && !flight.is_pending
                        && let Some((_, revision)) = flight.request.revision
                    {
                        cx.config.new_revisions.push(revision);
                    }
                    self.read_table(cx, result.is_ok());
                    flight.request.reply.send(result.map_err(kv::to_failure));
                }
                Some(Err(_)) => flight.request.reply.send(Err(
                    "the store is not running on this node; see raft status".into(),
                )),
            }
        }

        self.publish(cx);
        for request in core::mem::take(&mut cx.config.requests) {
            if let Some((_, revision)) = &request.revision
                && cx.config.has_pending_change_of(revision)
            {
                // The request builds on a pending revision, which must be committed first.
                request.reply.send(Err(
                    "an earlier change has not reached the cluster yet; see config status".into(),
                ));
            } else {
                self.submit(cx, request, true);
            }
        }
    }

    /// Adopts the table if it has changed. `is_up_to_date` means that the store has just answered a request.
    fn read_table(&mut self, cx: &mut KernelContext, is_up_to_date: bool) {
        // Without the saved copy, an old table cannot be recognised.
        let table = cx
            .get::<Database>()
            .table(TABLE)
            .filter(|_| cx.config.disk == ConfigDisk::Loaded || self.version.is_some());
        let Some((version, fields)) = table else {
            return self.reread();
        };
        if self.version.replace(version) == Some(version)
            && !(self.is_table_behind && is_up_to_date)
        {
            return;
        }

        let fields = fields.into_iter().flat_map(|it| it.iter());
        let table = cx
            .config
            .replica
            .read_table(fields.map(|(name, value)| (name, &value[..])));
        let is_older = table.revision() < cx.config.replica.revision();
        self.is_table_behind = is_older && !is_up_to_date;
        if self.is_table_behind {
            return;
        }

        // If the table is still older, the store has lost data, or this node has joined another cluster.
        if is_older && (table.revision() == 0 || !cx.config.is_shared) {
            let info = ConfigChange::by_kernel("recovery")
                .revision(cx, table.current())
                .info;
            cx.config.replica.republish(table, info);
        } else {
            rebase(cx, table);
        }
        cx.config.generation += 1;
    }

    fn publish(&mut self, cx: &mut KernelContext) {
        if let Some(result) = self.publishing.take_if(|it| it.is_ready())
            && !matches!(result.try_recv(), Some(Ok(Ok(_))))
        {
            self.not_before = cx.now() + RETRY_INTERVAL;
        }
        if self.publish_deadline(cx).is_some_and(|due| due <= cx.now()) {
            let replica = &cx.config.replica;
            let revision = replica
                .pending()
                .first()
                .filter(|_| !self.is_table_behind)
                .map(|it| (replica.revision(), it.clone()));
            let (reply, result) = channel();
            self.publishing = Some(result);
            self.submit(cx, CommitRequest { revision, reply }, true);
        }
    }

    fn publish_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        let has_work = self.is_table_behind || !cx.config.replica.pending().is_empty();
        (has_work
            && self.publishing.is_none()
            && self.version.is_some()
            && cx.get::<Database>().has_leader())
        .then_some(self.not_before)
    }

    fn submit(&mut self, cx: &mut KernelContext, request: CommitRequest, keeps_history: bool) {
        let mut update = TableUpdate::new(TABLE);
        let mut is_pending = false;
        if let Some((base, revision)) = &request.revision {
            if *base != cx.config.replica.revision() {
                return request.reply.send(Ok(false));
            }

            let pending = cx.config.replica.pending();
            is_pending = pending.iter().any(|it| it.info.id == revision.info.id);
            let proposal =
                cx.config
                    .replica
                    .propose(&revision.info, &revision.changes, keeps_history);
            let condition = proposal.expected.map_or(FieldCondition::Absent, |it| {
                FieldCondition::Equals(it.into())
            });
            update = update.require(ConfigProposal::REVISION_FIELD, condition);
            for (field, value) in proposal.writes {
                update = match value {
                    Some(value) => update.put(&field, value),
                    None => update.delete(&field),
                };
            }
        }

        let result = cx.get_mut::<Database>().update_table(update);
        self.in_flight.push(InFlight {
            request,
            result,
            keeps_history,
            is_pending,
        });
    }

    pub(super) fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        let is_due =
            !cx.config.requests.is_empty() || self.in_flight.iter().any(|it| it.result.is_ready());
        is_due
            .then_some(Instant::ZERO)
            .or(self.publish_deadline(cx))
    }

    pub(super) const fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }
}

/// Moves this node's pending revisions on top of `base`, and logs those that conflict with it.
pub(super) fn rebase(cx: &mut KernelContext, base: ConfigReplica) {
    for key in cx.config.replica.rebase(base) {
        cx.write_log(
            Level::Warn,
            "config",
            format_args!(
                "{key}: discarded this node's change, because the cluster has another value"
            ),
        );
    }
}
