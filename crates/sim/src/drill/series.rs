//! Runs the kernel's forecasting and anomaly detection on a recorded series.

use rayos_anomaly::predict::TIME_SCALES;
use rayos_anomaly::predict::forecaster::{Forecaster, SeriesLengths};
use rayos_base::report::{Report, Value};
use std::ops::RangeInclusive;

/// Replays a recorded series. The last field of each line is a sample, and the line is skipped if that field is not a
/// number.
///
/// `windows` lists the ranges of samples that contain known anomalies, as in `10-20,50-60`.
pub fn replay(text: &str, per_day: usize, windows: &str) -> Result<Report, String> {
    let number = |line: &str| line.rsplit(',').next()?.trim().parse::<f64>().ok();
    let values: Vec<u64> = text
        .lines()
        .filter_map(number)
        .map(|it| (it * 1000.0) as u64)
        .collect();

    let windows = windows
        .split_terminator(',')
        .map(window)
        .collect::<Option<Vec<_>>>();
    let windows = windows.ok_or("anomalies are ranges of samples, such as 10-20,50-60")?;

    // Forecast two hours ahead with a daily season, as the kernel's long-term forecasts do.
    let lengths = SeriesLengths {
        horizon: per_day / 12,
        season: per_day,
        ..TIME_SCALES[1].lengths
    };
    if lengths.horizon == 0 || per_day >= lengths.retained || values.len() < 3 * per_day {
        return Err(format!(
            "it needs three days, of 12 to {} samples each",
            lengths.retained - 1
        ));
    }

    let mut forecaster = Forecaster::new(lengths);
    let mut errors = [0; 3];
    let mut sum = 0;
    let mut alarms = Vec::new();
    for (at, value) in values.iter().enumerate() {
        alarms.extend(forecaster.push(*value, 0).map(|_| at));

        let then = at + lengths.horizon;
        if let (Some(outcome), Some(forecast), true) =
            (values.get(then), forecaster.forecast(), at >= per_day)
        {
            sum += outcome;
            for (error, predicted) in
                errors
                    .iter_mut()
                    .zip([forecast.value, *value, values[then - per_day]])
            {
                *error += predicted.abs_diff(*outcome);
            }
        }
    }

    let [own, now, day] = errors.map(|of| Value::Ratio { of, to: sum });
    let (of, to) = forecaster.covered;
    let mut report = Report::new();
    let mut fields = report.fields("series");
    fields
        .value("samples", values.len())
        .value("error_ratio", own)
        .value("naive_error_ratio", now)
        .value("error_as_a_day_ago_ratio", day)
        .value("covered_ratio", Value::Ratio { of, to })
        .value("anomalies", alarms.len());

    if !windows.is_empty() {
        let found = windows
            .iter()
            .filter(|it| alarms.iter().any(|at| it.contains(at)));
        let outside = alarms
            .iter()
            .filter(|at| !windows.iter().any(|it| it.contains(at)));
        fields
            .value("known", windows.len())
            .value("known_found", found.count())
            .value("false_alarms", outside.count());
    }
    Ok(report)
}

fn window(text: &str) -> Option<RangeInclusive<usize>> {
    let (first, last) = text.split_once('-')?;
    Some(first.parse().ok()?..=last.parse().ok()?)
}
