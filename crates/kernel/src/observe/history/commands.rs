//! `observe history`: shows the key metrics over time.

use super::Lookup;
use crate::subsystem::*;
use rayos_base::fixed::Text;
use rayos_base::report::{Report, Value};
use rayos_monitoring::history::{
    HISTORY_SECONDS, HistoryRow, HistorySeries, MetricHistory, RECORDED, SeriesKind,
};

pub(crate) const COMMANDS: CommandTable = &[extend_command(
    "observe",
    actions! {
        "history" [optional("SERIES", ArgumentKind::Keyword(RECORDED))]
            "show how measurements have changed, or all that is remembered of one", READ_ONLY, read_only(history);
    },
)];

/// Seconds per sparkline bar.
const BAR_SECONDS: usize = 10;
const SPARKLINE_BARS: usize = HISTORY_SECONDS / BAR_SECONDS;
const HEIGHTS: [&str; 8] = ["▁", "▂", "▃", "▄", "▅", "▆", "▇", "█"];

/// The layout of a table whose series all have the same unit.
struct TableLayout {
    title: &'static str,
    fits: fn(&HistorySeries) -> bool,
    columns: &'static [&'static str],
    points: &'static [&'static str],
}

macro_rules! form {
    ($title:literal, $unit:literal, $fits:expr) => {
        TableLayout {
            title: $title,
            fits: $fits,
            columns: &[
                "series",
                "of",
                concat!("now", $unit),
                concat!("lowest", $unit),
                concat!("highest", $unit),
                "last_5_min",
            ],
            points: &["at_ns", "of", concat!("value", $unit)],
        }
    };
}

const FORMS: [TableLayout; 6] = [
    form!("share of time", "_ratio", |it| it.kind == SeriesKind::Spent),
    form!("sizes", "_bytes", |it| it.kind == SeriesKind::Gauge
        && is_bytes(it)),
    form!("bytes per second", "_bytes_per_s", |it| it.kind
        == SeriesKind::Counter
        && is_bytes(it)),
    form!("events per second", "_per_s", |it| it.kind
        == SeriesKind::Counter
        && !is_bytes(it)),
    form!("time that 99 % took at most", "_ns", |it| it.kind
        == SeriesKind::Latency),
    form!("levels", "", |it| it.kind == SeriesKind::Gauge
        && !is_bytes(it)),
];

fn is_bytes(series: &HistorySeries) -> bool {
    series.name.ends_with("_bytes")
}

fn history(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let history = cx.get::<MetricHistory>();
    let wanted = call.text(0);
    for form in &FORMS {
        let series = history.series.iter().filter(|it| (form.fits)(it));
        for series in series.filter(|it| wanted.is_none_or(|name| name == it.name)) {
            match wanted {
                None => add_sparkline(history, form, series, report),
                Some(_) => add_points(history, form, series, report),
            }
        }
    }
    Ok(())
}

fn add_sparkline(
    history: &MetricHistory,
    form: &TableLayout,
    series: &HistorySeries,
    report: &mut Report,
) {
    let mut table = report.continue_table(form.title, form.columns);
    let values = || {
        history
            .one_second_rows()
            .filter_map(|row| amount(series, &row))
    };
    let highest = values().max();
    let newest = history.one_second_rows().next_back();
    let now = newest.and_then(|row| amount(series, &row));
    table.row(cells! {
        series.name, series.label.as_str(), shown(series, now), shown(series, values().min()),
        shown(series, highest),
        sparkline(history, series, highest.unwrap_or_default()).as_str()
    });
}

fn add_points(
    history: &MetricHistory,
    form: &TableLayout,
    series: &HistorySeries,
    report: &mut Report,
) {
    let mut table = report.continue_table(form.title, form.points);
    for row in history.rows() {
        let value = shown(series, amount(series, &row));
        table.row(cells! { row.to, series.label.as_str(), value });
    }
}

/// Returns the series' value in a row. A count is converted to a rate per second. Time spent is converted to
/// thousandths of the row's duration.
fn amount(series: &HistorySeries, row: &HistoryRow) -> Option<u64> {
    let value = row.value(series)?;
    let per = match series.kind {
        SeriesKind::Counter => 1_000_000_000,
        SeriesKind::Spent => 1_000,
        SeriesKind::Gauge | SeriesKind::Latency => return Some(value),
    };
    let elapsed = row.to.since(row.from).as_nanos().max(1);
    // The result is assumed to fit in a `u64`, as the original value does.
    Some((u128::from(value) * per / u128::from(elapsed)) as u64)
}

fn shown(series: &HistorySeries, amount: Option<u64>) -> Value<'static> {
    match (series.kind, amount) {
        (SeriesKind::Spent, Some(of)) => Value::Ratio { of, to: 1_000 },
        _ => amount.into(),
    }
}

/// A sparkline of the last minutes; each bar shows the maximum of its interval.
fn sparkline(
    history: &MetricHistory,
    series: &HistorySeries,
    highest: u64,
) -> Text<{ 3 * SPARKLINE_BARS }> {
    let mut sparkline = Text::new();
    let mut rows = history.one_second_rows();
    while rows.len() > 0 {
        let values = rows
            .by_ref()
            .take(BAR_SECONDS)
            .map(|row| amount(series, &row));
        let bar = values.max().flatten().map_or("·", |value| {
            let height = u128::from(value) * HEIGHTS.len() as u128 / (u128::from(highest) + 1);
            HEIGHTS[height as usize]
        });
        sparkline.push_truncated(bar);
    }
    sparkline
}
