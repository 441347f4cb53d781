//! `predict`: forecasts, each with its score.

use super::forecaster::{Forecaster, Model};
use super::resources::{NAMES, RESOURCES};
use super::{Predictor, SCALES};
use crate::config::foresight::Reserve;
use crate::foresight::Foresight;
use crate::subsystem::*;
use rayos_base::report::{Report, Value};

const RESOURCE: Argument = optional("RESOURCE", Word::Keyword(&NAMES));
const POLICY: Argument = required("POLICY", Word::Keyword(&Reserve::NAMES));

pub const ROWS: Rows = &[command(
    Group::Observe,
    "predict",
    "forecast the use of resources",
    "Errors are mean absolute errors of recent forecasts, in the unit that the resource's name ends with. An interval \
     is meant to hold 9 of 10 outcomes; covered says how many it did. With too few samples, the model is \"now\". To see what will run out next, use health predict.",
    actions! {
        "status" [] "show the reserves and counters", LOOK, look(status);
        "resources" [] "list the resources with their trend per minute and their volatility", LOOK, look(resources);
        "forecast" [RESOURCE] "show forecasts for one minute and two hours ahead", LOOK, look(forecast);
        "accuracy" [RESOURCE] "show the error of every model", LOOK, look(accuracy);
        "anomalies" [] "list samples that were far from their forecast", LOOK, look(anomalies);
        "reserve" [POLICY] "keep memory, connections and CPU free for forecast growth", ADMINISTER, change(reserve);
    },
)];

fn status(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let foresight = Foresight::of(around)?;
    let [bytes, connections, cpu_percent] = foresight.reserves();
    report
        .fields("forecasts")
        .counters(&foresight.predictor.counters)
        .text("reserve", Reserve::NAMES[foresight.reserve as usize])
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

fn resources(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let predictor = &Foresight::of(around)?.predictor;
    let mut table = report.table("resources", columns![resource samples now trend volatility]);
    for (index, name) in NAMES.into_iter().enumerate() {
        let own = predictor.forecaster(index, 0);
        table.row(cells! {
            name, own.map_or(0, Forecaster::samples), own.and_then(Forecaster::newest),
            own.and_then(Forecaster::trend).map(Value::Signed), own.and_then(Forecaster::volatility)
        });
    }
    Ok(())
}

/// The series with samples that a call asks for, each with its resource and scale.
fn chosen<'a>(
    call: &'a Call<'_>,
    predictor: &'a Predictor,
) -> impl Iterator<Item = (&'static str, &'static str, &'a Forecaster)> {
    let all = (0..NAMES.len()).filter(|index| call.text(0).is_none_or(|it| it == NAMES[*index]));
    let all = all.flat_map(|index| (0..SCALES.len()).map(move |scale| (index, scale)));
    all.filter_map(|(index, scale)| {
        let own = predictor.forecaster(index, scale)?;
        (own.samples() > 0).then_some((NAMES[index], SCALES[scale].name, own))
    })
}

fn forecast(call: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let predictor = &Foresight::of(around)?.predictor;
    let columns =
        columns![resource ahead now forecast low high model error error_as_now covered_ratio];
    let mut table = report.table("forecasts", columns);
    for (name, scale, own) in chosen(call, predictor) {
        let (Some(forecast), (of, to)) = (own.forecast(), own.covered) else {
            continue;
        };
        let (low, high) = forecast.interval.unzip();
        table.row(cells! {
            name, scale, own.newest(), forecast.value, low, high, forecast.model.name(),
            own.error(None), own.error(Some(Model::Now)), Value::Ratio { of, to }
        });
    }
    Ok(())
}

fn accuracy(call: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let predictor = &Foresight::of(around)?.predictor;
    let columns =
        columns![resource ahead used now smoothed linear holt_winters seasonal seasonal_change];
    let mut table = report.table("errors", columns);
    for (name, scale, own) in chosen(call, predictor) {
        let [now, smoothed, linear, holt_winters, seasonal, change] =
            Model::ALL.map(|model| own.error(Some(model)));
        table.row(cells! {
            name, scale, own.error(None), now, smoothed, linear, holt_winters, seasonal, change
        });
    }
    Ok(())
}

fn anomalies(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let predictor = &Foresight::of(around)?.predictor;
    let mut table = report.table(
        "anomalies",
        columns![at_ns resource ahead value forecast score],
    );
    for it in &predictor.anomalies {
        table.row(cells! {
            it.at, RESOURCES[it.resource].name, SCALES[it.scale].name, it.value,
            it.anomaly.expected, it.anomaly.score
        });
    }
    Ok(())
}

fn reserve(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    Foresight::of(around)?;
    let name = call.text(0).unwrap_or_default();
    let reserve = Reserve::parse(name)?;
    around.with(|foresight: &mut Foresight, around| {
        foresight.reserve = reserve;
        foresight.keep_reserves(around);
    });
    report.text("").line(format_args!("reserve set to {name}"));
    Ok(Then::Done)
}
