//! The time zone that containers get in place of a Docker host's.
//!
//! The nodes themselves use UTC.

use crate::subsystem::*;
use alloc::format;
use alloc::string::String;
use rayos_base::report::Report;
use rayos_config::{Configuration, Kind, Resource, ResourceError, Schema};
use rayos_cron::time_zone_file;
use rayos_init_protocol::TimeZone;
use rayos_service_spec::mounts::CLUSTER_TIME_ZONE;
use serde::{Deserialize, Serialize};

pub(super) const COMMANDS: CommandTable = &[extend_command(
    "date",
    actions! {
        "zone" [] "show the time zone of containers that mount /etc/localtime", READ_ONLY, read_only(show);
        "zone set" [required("ZONE", ArgumentKind::Text)] "choose that zone, such as Europe/Berlin", ADMINISTER, mutating(set);
    },
)];

pub(super) const CONTROLLER: Controller = Controller {
    check,
    ..Controller::passive(&[Schema::of::<ClusterTimeZone>()])
};

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct ClusterTimeZone {
    name: String,
}

impl Resource for ClusterTimeZone {
    const KIND: Kind = Kind::singleton("time-zone");
}

impl Default for ClusterTimeZone {
    fn default() -> Self {
        Self {
            name: "Etc/UTC".into(),
        }
    }
}

fn check(config: &Configuration) -> Result<(), ResourceError> {
    let file = time_zone_file(&config.singleton::<ClusterTimeZone>().name);
    file.map(drop)
        .map_err(|why| config.error::<ClusterTimeZone>("", why))
}

/// Returns the zone for the value of a container's `--localtime`.
pub(super) fn resolve(config: &Configuration, localtime: &str) -> Result<TimeZone, String> {
    let name = match localtime {
        CLUSTER_TIME_ZONE => config.singleton::<ClusterTimeZone>().name,
        name => name.into(),
    };
    let file = time_zone_file(&name)?.into();
    Ok(TimeZone { name, file })
}

fn show(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let zone = cx.config.current().singleton::<ClusterTimeZone>();
    report.fields("date").text("zone", &zone.name);
    Ok(())
}

fn set(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let zone = ClusterTimeZone {
        name: call.arguments[0].into(),
    };
    configure(call, cx, move |config, _| {
        config.put("", &zone);
        Ok(format!(
            "containers that start from now on have the time zone {}",
            zone.name
        ))
    })
}
