//! Resources that consist of a few independent values, such as the log level.

use super::{Call, CommandResult, KernelContext, configure};
use alloc::format;
use alloc::string::String;
use core::ops::RangeInclusive;
use rayos_base::failure::{Failure, excerpt};
use rayos_base::tenant::Tenant;
use rayos_base::wall_time::{CalendarTime, WallTime};
use rayos_config::Resource;

/// Defines a singleton resource that nodes can override, and its `CONTROLLER`.
///
/// Each key has a type in the file and a parser. `apply` receives the context and the parsed values. It gets `None` for
/// a key that is absent or invalid, and then uses the boot setting.
macro_rules! settings {
    ($visibility:vis struct $name:ident: $table:literal {
        $( $key:ident: $type:ty => $parse:expr, )+
    } apply: $apply:path) => {
        #[derive(Default, PartialEq, serde::Serialize, serde::Deserialize)]
        $visibility struct $name {
            $( pub $key: Option<$type>, )+
        }

        impl rayos_config::Resource for $name {
            const KIND: rayos_config::Kind = rayos_config::Kind::singleton($table).overridable();
        }

        impl $name {
            $visibility const CONTROLLER: $crate::subsystem::Controller = $crate::subsystem::Controller {
                kinds: &[rayos_config::Schema::of::<Self>()],
                check: |config| {
                    let table: Self = config.singleton();
                    $( if let Some(value) = &table.$key {
                        $parse(value).map_err(|error| config.error::<Self>("", error).at(stringify!($key)))?;
                    } )+
                    Ok(())
                },
                apply: |config, cx| {
                    let table: Self = config.singleton();
                    $apply(cx, $( table.$key.and_then(|value| $parse(&value).ok()) ),+);
                    alloc::vec::Vec::from_iter((Self::CONTROLLER.check)(config).err())
                },
            };
        }
    };
}
pub(crate) use settings;

/// Runs a command that changes a singleton resource, and whose answer is known in advance.
pub fn change_setting<T: Resource + Default + PartialEq>(
    call: &Call,
    cx: &KernelContext,
    answer: impl Into<String>,
    change: impl FnOnce(&mut T) + Clone + 'static,
) -> CommandResult {
    let answer = answer.into();
    configure(call, cx, move |config, _| {
        config.update("", change.clone());
        Ok(answer.clone())
    })
}

/// Returns a parser that accepts the numbers in `range`.
pub fn number_in(range: RangeInclusive<u64>) -> impl Fn(&u64) -> Result<u64, Failure> {
    move |number| {
        if range.contains(number) {
            Ok(*number)
        } else {
            Err(Failure::malformed(format_args!(
                "expected a number from {} to {}",
                range.start(),
                range.end()
            )))
        }
    }
}

/// Returns a parser that also accepts `off`, as `None`.
pub fn or_off<T>(
    parse: fn(&str) -> Result<T, &'static str>,
) -> impl Fn(&str) -> Result<Option<T>, Failure> {
    move |word| {
        let parsed = (word != "off").then(|| parse(word)).transpose();
        parsed.map_err(|reason| Failure::malformed(format_args!("\"{}\": {reason}", excerpt(word))))
    }
}

/// Parses the name of a tenant's resource. Temporary tenants pass from one workload to the next, so they have none.
pub fn tenant_named(name: &str) -> Result<Tenant, &'static str> {
    let tenant =
        Tenant::parse(name).filter(|it| !it.is_temporary() && name == format!("tenant-{it}"));
    tenant.ok_or("invalid name; expected tenant-0 to tenant-63")
}

/// The last line of the answer of a command that limits a temporary tenant.
pub const TEMPORARY_TENANT_NOTE: &str = "temporary: this tenant's number is leased to a workload";

/// Parses a time such as `2030-01-31T12:00:00Z`.
pub fn parse_time(text: &str) -> Option<WallTime> {
    let mut parts = text.split(['-', 'T', ':', 'Z']);
    let year = parts.next()?.parse().ok()?;
    let mut next = || parts.next()?.parse().ok();
    let time = WallTime::from_calendar(&CalendarTime {
        year,
        month: next()?,
        day: next()?,
        hour: next()?,
        minute: next()?,
        second: next()?,
    });
    time.filter(|it| *it.text() == *text)
}
