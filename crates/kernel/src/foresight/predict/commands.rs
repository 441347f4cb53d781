//! The `predict` command, which shows forecasts and their accuracy.

use super::history::POOL;
use crate::cmdline::foresight::ReservePolicy;
use crate::foresight::{Foresight, Lookup};
use crate::observe::archive::archive_time_ns;
use crate::security::users::Scope;
use crate::subsystem::*;
use alloc::format;
use alloc::string::String;
use rayos_anomaly::predict::forecaster::{Forecaster, Model};
use rayos_anomaly::predict::{Predictor, RESOURCE_NAMES, RESOURCES, TIME_SCALES};
use rayos_base::report::{Report, Value};
use rayos_base::wall_time::WallTime;

const RESOURCE: Argument = optional("RESOURCE", ArgumentKind::Keyword(&RESOURCE_NAMES));
const POLICY: Argument = required("POLICY", ArgumentKind::Keyword(&ReservePolicy::NAMES));

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Observe,
    "predict",
    "forecast the use of resources",
    "Errors are mean absolute errors of recent forecasts, in the unit that the resource's name ends with. An interval \
     is meant to hold 9 of 10 outcomes; covered says how many it did. With too few samples, the model is \"now\". To see what will run out within minutes, use health predict.",
    actions! {
        "status" [] "show the reserves and counters", READ_ONLY, read_only(status);
        "resources" [] "list the resources with their trend per minute and their volatility", READ_ONLY, read_only(resources);
        "forecast" [RESOURCE] "show forecasts for one minute and two hours ahead", READ_ONLY, read_only(forecast);
        "space" [] "show when the pool and the volumes of containers will be full", READ_ONLY, read_only(space);
        "accuracy" [RESOURCE] "show the error of every model", READ_ONLY, read_only(accuracy);
        "anomalies" [] "list samples that were far from their forecast", READ_ONLY, read_only(anomalies);
        "reserve" [POLICY] "keep memory, connections and CPU free for forecast growth", ADMINISTER, mutating(reserve);
    },
).with_examples(&["predict space", "predict resources", "predict forecast memory_used_bytes"])];

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let foresight = Foresight::of(cx)?;
    let [bytes, connections, cpu_percent] = foresight.reserves();
    report
        .fields("forecasts")
        .counters(&foresight.predictor.counters)
        .text("reserve", ReservePolicy::NAMES[foresight.reserve as usize])
        .count("reserved_memory_bytes", bytes)
        .count("reserved_connections", connections)
        .value(
            "reserved_cpu_ratio",
            Value::Ratio {
                of: cpu_percent,
                to: 100,
            },
        );
    Ok(())
}

fn resources(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let predictor = &Foresight::of(cx)?.predictor;
    let mut table = report.table("resources", columns![resource samples now trend volatility]);
    for (index, name) in RESOURCE_NAMES.into_iter().enumerate() {
        let forecaster = predictor.forecaster(index, 0);
        table.row(cells! {
            name, forecaster.map_or(0, Forecaster::sample_count), forecaster.and_then(Forecaster::latest_sample),
            forecaster.and_then(Forecaster::trend).map(Value::Signed), forecaster.and_then(Forecaster::volatility)
        });
    }
    Ok(())
}

/// The non-empty series that a call selects, each with its resource and scale.
fn selected_series<'a>(
    call: &'a Call<'_>,
    predictor: &'a Predictor,
) -> impl Iterator<Item = (&'static str, &'static str, &'a Forecaster)> {
    let all = (0..RESOURCE_NAMES.len())
        .filter(|index| call.text(0).is_none_or(|it| it == RESOURCE_NAMES[*index]));
    let all = all.flat_map(|index| (0..TIME_SCALES.len()).map(move |scale| (index, scale)));
    all.filter_map(|(index, scale)| {
        let forecaster = predictor.forecaster(index, scale)?;
        (forecaster.sample_count() > 0).then_some((
            RESOURCE_NAMES[index],
            TIME_SCALES[scale].name,
            forecaster,
        ))
    })
}

fn forecast(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let predictor = &Foresight::of(cx)?.predictor;
    let columns =
        columns![resource horizon now forecast low high model error naive_error covered_ratio];
    let mut table = report.table("forecasts", columns);
    for (name, scale, forecaster) in selected_series(call, predictor) {
        let (Some(forecast), (of, to)) = (forecaster.forecast(), forecaster.covered) else {
            continue;
        };
        let (low, high) = forecast.interval.unzip();
        table.row(cells! {
            name, scale, forecaster.latest_sample(), forecast.value, low, high, forecast.model.name(),
            forecaster.mean_error(None), forecaster.mean_error(Some(Model::Now)), Value::Ratio { of, to }
        });
    }
    Ok(())
}

fn space(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let spaces = &Foresight::of(cx)?.history.spaces;
    let scope = Scope::of(cx, call.subject);
    let now_ns = archive_time_ns(cx);
    let columns =
        columns![name used_bytes size_bytes days trend daily_growth_bytes full_in_ns full_at];
    let mut table = report.table("space", columns);
    for space in spaces
        .iter()
        .filter(|it| it.name == POOL || scope.sees(it.project.as_deref()))
    {
        let trend = match space.trend.bytes_per_day {
            None => "too little history",
            Some(0) => "not growing",
            Some(_) => "growing",
        };
        let left = space.time_left();
        let full_at =
            left.map(|it| WallTime::from_nanos(now_ns.saturating_add(it.as_nanos())).text());
        table.row(cells! {
            space.name.as_str(), space.used_bytes, space.size_bytes, space.trend.days, trend,
            space.trend.bytes_per_day, left, full_at.as_deref()
        });
    }
    Ok(())
}

fn accuracy(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let predictor = &Foresight::of(cx)?.predictor;
    let columns =
        columns![resource horizon used now smoothed linear holt_winters seasonal seasonal_change];
    let mut table = report.table("errors", columns);
    for (name, scale, forecaster) in selected_series(call, predictor) {
        let [now, smoothed, linear, holt_winters, seasonal, change] =
            Model::ALL.map(|model| forecaster.mean_error(Some(model)));
        table.row(cells! {
            name, scale, forecaster.mean_error(None), now, smoothed, linear, holt_winters, seasonal, change
        });
    }
    Ok(())
}

fn anomalies(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let predictor = &Foresight::of(cx)?.predictor;
    let mut table = report.table(
        "anomalies",
        columns![at_ns resource horizon value forecast score],
    );
    for it in &predictor.anomalies {
        table.row(cells! {
            it.at, RESOURCES[it.resource].name, TIME_SCALES[it.scale].name, it.value,
            it.anomaly.expected, it.anomaly.score
        });
    }
    Ok(())
}

settings! {
    pub(crate) struct PredictConfig: "predict" {
        reserve: String => ReservePolicy::parse,
    }
    apply: apply_reserve
}

fn apply_reserve(cx: &mut KernelContext, reserve: Option<ReservePolicy>) {
    cx.with(|foresight: &mut Foresight, cx| {
        foresight.reserve = reserve.unwrap_or(cx.boot_view().config.foresight.reserve);
        foresight.apply_reserves(cx);
    });
}

fn reserve(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    Foresight::of(cx)?;
    let word = String::from(call.text(0).unwrap_or_default());
    let answer = format!("reserve set to {word}");
    change_setting(call, cx, answer, move |it: &mut PredictConfig| {
        it.reserve = Some(word)
    })
}
