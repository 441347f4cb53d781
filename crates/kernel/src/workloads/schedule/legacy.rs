//! Imports the services and the policy that older kernels kept in a table.
//!
//! The table is left as it is, because those kernels plan from it until they are upgraded. Its drained nodes are not
//! imported but honoured until `cluster undrain`, because an old node drains itself for its upgrade.

use super::Scheduler;
use super::changes::commit;
use super::resource::SchedulerResource;
use crate::cluster::kv::Database;
use crate::subsystem::{CONFIGURE_TIMEOUT, ConfigChange, Failure, KernelContext};
use crate::workloads::containers::service::ServiceResource;
use alloc::string::String;
use rayos_base::oneshot::Receiver;
use rayos_base::time::Duration;
use rayos_config::{Configuration, Kind, Resource};
use rayos_workloads::state::{DesiredState, PlacementPolicy};
use serde::{Deserialize, Serialize};

const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Records that the cluster has imported the table.
#[derive(Serialize, Deserialize)]
pub(super) struct ImportMarker {}

impl Resource for ImportMarker {
    const KIND: Kind = Kind::singleton("schedule-import").internal();
}

pub(super) fn is_pending(table: &DesiredState, config: &Configuration) -> bool {
    let has_settings = !table.services.is_empty() || table.policy != PlacementPolicy::default();
    has_settings && !config.contains::<ImportMarker>("")
}

pub(super) fn import(table: &DesiredState, config: &mut Configuration) -> Result<(), Failure> {
    if is_pending(table, config) {
        for (name, service) in &table.services {
            if !config.contains::<ServiceResource>(name) {
                config.put(name, &ServiceResource::new(name, service)?);
            }
        }
        config.update("", |it: &mut SchedulerResource| {
            (it.strategy, it.cpu_percent) = (table.policy.strategy, table.policy.cpu_percent);
        });
        config.put("", &ImportMarker {});
    }
    Ok(())
}

impl Scheduler {
    pub(super) fn maybe_import(&mut self, cx: &mut KernelContext) {
        if is_pending(&self.reader.table, cx.config.current())
            && cx.get::<Database>().has_leader()
            && self.import.as_ref().is_none_or(Receiver::is_ready)
        {
            self.import = Some(cx.start_task(CONFIGURE_TIMEOUT, async |mut cx| {
                // Every change imports the table first.
                let result = commit(&mut cx, &ConfigChange::by_kernel("import"), &mut |_, _| {
                    Ok(String::new())
                })
                .await;
                cx.sleep(RETRY_INTERVAL).await;
                result
            }));
        }
    }
}
